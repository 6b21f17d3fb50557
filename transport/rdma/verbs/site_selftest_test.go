package verbs

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

const (
	// simulatedGPUs is the number of GPUs that tests/engines/device simulates. Their buses begin at simulatedBus.
	simulatedGPUs = 4
	simulatedBus  = 0x17

	// crawlTime is what a crawling card adds to each row. It is far more than a row takes on a busy machine.
	crawlTime = 20 * time.Millisecond
)

// ForSimulatedGPUs puts the simulated GPUs on the first rails of a host, and returns its sysfs.
func (h *Host) ForSimulatedGPUs() string {
	for gpu := range simulatedGPUs {
		address := fmt.Sprintf("0000:%02x:00.0", simulatedBus+gpu)
		path := fmt.Sprintf("devices/%s/0000:%02x:02.0/%s", switchPath(gpu), switchBus(gpu)+1, address)
		h.sysfs.file("0", path, "numa_node")
		h.sysfs.link(filepath.Join(h.sysfs.root, path), "bus/pci/devices", address)
	}
	return h.sysfs.root
}

// ListenInRealTime starts a provider whose cards accept every dma-buf. Those of some rails crawl.
func (h *Host) ListenInRealTime(crawling []int, log func(Level, string)) (*Provider, error) {
	address := fmt.Sprintf("10.0.0.%d:7949", h.number) // of the network in memory
	return Listen(Config{Bind: address, Sysfs: h.sysfs.root, Log: log, fabric: realTimeHost{h, crawling}, network: hostPipes{&h.site.pipes, h}})
}

type realTimeHost struct {
	*Host
	crawling []int
}

func (h realTimeHost) open(device string, port int) (nic, error) {
	n, err := h.Host.open(device, port)
	if err != nil {
		return nil, err
	}
	c := n.(*siteCard)
	return realTimeCard{c, slices.Contains(h.crawling, c.port.rail)}, nil
}

type realTimeCard struct {
	*siteCard
	crawls bool
}

func (c realTimeCard) register(w window, x access) (registration, error) { return c.nic.register(w, x) }

func (c realTimeCard) queue(want queueSize) (queue, error) {
	q, err := c.siteCard.queue(want)
	if err != nil || !c.crawls {
		return q, err
	}
	return crawlingQueue{q}, nil
}

type crawlingQueue struct{ queue }

func (q crawlingQueue) write(rows []row, id uint64, imm *uint32) (int, error) {
	time.Sleep(time.Duration(len(rows)) * crawlTime)
	return q.queue.write(rows, id, imm)
}

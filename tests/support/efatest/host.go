package efatest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Host is a machine on a fabric. Its Group has all of its EFA cards.
type Host struct {
	Group
	Number int      // from 0, in the order of creation
	Sysfs  string   // its /sys
	GPUs   []string // PCI addresses
	Cards  []string // the names of its EFA cards, in the order of their GPUs; unique in the fabric
}

// model is a kind of host. Each GPU shares a PCIe switch with its cards.
type model struct {
	gpus, cardsPerGPU int
	device            uint16 // the cards' PCI ID
	rate              string
	canRead           bool
}

const (
	rate100 = "100 Gb/sec (4X EDR)"
	rate400 = "400 Gb/sec (8X HDR)"
)

// P5 adds a host with eight GPUs on two sockets. Cards[4*i:4*i+4] are under the switch of GPU i.
// For every kind of host, gpus replace the PCI addresses of the first GPUs.
func (f *Fabric) P5(gpus ...string) *Host {
	return f.add(model{gpus: 8, cardsPerGPU: 4, device: 0xefa1, rate: rate100, canRead: true}, gpus)
}

// Small adds a host with one GPU and two cards.
func (f *Fabric) Small(gpus ...string) *Host {
	return f.add(model{gpus: 1, cardsPerGPU: 2, device: 0xefa1, rate: rate100, canRead: true}, gpus)
}

// WithoutReads adds a host like Small whose cards cannot read.
func (f *Fabric) WithoutReads(gpus ...string) *Host {
	return f.add(model{gpus: 1, cardsPerGPU: 2, device: 0xefa0, rate: rate100}, gpus)
}

// P6 adds a host with eight GPUs and a card for each. Its sysfs also shows the active devices mlx5_0 and mlx5_1, which cannot be opened.
func (f *Fabric) P6(gpus ...string) *Host {
	h := f.add(model{gpus: 8, cardsPerGPU: 1, device: 0xefa3, rate: rate400, canRead: true}, gpus)
	for i := range 2 {
		tree(h.Sysfs).addMellanox(i)
	}
	return h
}

func (f *Fabric) add(m model, gpus []string) *Host {
	h := &Host{Group: Group{fabric: f}, Number: int(f.state.hostCount.Add(1) - 1)}
	h.Sysfs = filepath.Join(f.dir, fmt.Sprintf("%d.sys", h.Number))
	sys := tree(h.Sysfs)
	sys.write("class/infiniband_verbs", files{"abi_version": verbsABI})
	for i := range m.gpus {
		for port := range m.cardsPerGPU {
			h.addCard(m, slotAt(i, port))
		}
		gpu := slotAt(i, gpuPort)
		if i < len(gpus) {
			gpu.address = gpus[i]
		}
		sys.addPCI(gpu, "nvidia", files{"vendor": "0x10de", "device": "0x2330", "class": "0x030200"})
		h.GPUs = append(h.GPUs, gpu.address)
	}
	h.Heal()
	return h
}

func (h *Host) addCard(m model, at slot) {
	number := h.fabric.state.cardCount.Add(1) // 0 is no card
	if number >= cardsMost {
		panic(fmt.Sprintf("efatest: got %d cards, want fewer than %d", number, cardsMost))
	}
	card := &h.fabric.state.cards[number]
	card.host.Store(int64(h.Number))
	if m.canRead {
		card.canRead.Store(1)
	}
	name := fmt.Sprintf("rdmap%ds%d", at.bus, h.Number)
	for _, entry := range tree(h.Sysfs).addEFA(m, at, name, number) {
		tree(commonSysfs(h.fabric.dir)).link(entry, filepath.Join("..", filepath.Base(h.Sysfs), entry))
	}
	h.cards = append(h.cards, card)
	h.Cards = append(h.Cards, name)
}

// Card returns the card with one of the names in Cards.
func (h *Host) Card(name string) Group {
	return Group{h.fabric, []*cardState{h.cards[slices.Index(h.Cards, name)]}}
}

// Withhold leaves a card in sysfs without a device file, as in a pod that was not given it. The stand-in has no file of a negative number.
func (h *Host) Withhold(name string) {
	files, err := filepath.Glob(filepath.Join(h.Sysfs, "class/infiniband", name, "device/infiniband_verbs/uverbs*"))
	must(err)
	file := filepath.Base(files[0])
	entry := filepath.Join("class/infiniband_verbs", file)
	withheld := strings.Replace(entry, "uverbs", "uverbs-", 1)
	must(os.Rename(filepath.Join(h.Sysfs, entry), filepath.Join(h.Sysfs, withheld)))
	common := commonSysfs(h.fabric.dir)
	must(os.Remove(filepath.Join(common, entry)))
	tree(common).link(withheld, filepath.Join("..", filepath.Base(h.Sysfs), withheld))
}

// CardsOf returns each card of the host with a Number, which another process may have added.
func (f *Fabric) CardsOf(host int) (cards []Group) {
	for i := range f.state.cardCount.Load() {
		if card := &f.state.cards[i+1]; card.host.Load() == int64(host) {
			cards = append(cards, Group{f, []*cardState{card}})
		}
	}
	return cards
}

// Variables returns what a process on this host needs in its environment. Only libibverbs learns the host's sysfs from them.
func (h *Host) Variables() []string { return variables(h.fabric.dir, h.Sysfs) }

// Environ returns this process's environment with Variables.
func (h *Host) Environ() []string { return append(os.Environ(), h.Variables()...) }

// Prefix returns the words that run a command with Variables, and with the host's sysfs at /sys.
// The processors and control groups stay those of this machine. It needs the right to mount.
func (h *Host) Prefix() []string {
	const script = `for kept in devices/system fs; do mkdir -p "$0/$kept"; mount -n --rbind "/sys/$kept" "$0/$kept"; done; mount -n --rbind "$0" /sys; exec env "$@"`
	return append([]string{"unshare", "-m", "sh", "-ec", script, h.Sysfs}, h.Variables()...)
}

package socket

import (
	"fmt"
	"regexp"
	"strconv"

	"kvferry/messages"
	"kvferry/node/socket/api"
	"kvferry/transport/rdma"
)

// cardName matches a device, whose name has at most 63 bytes, with its port. It also matches a PCI address.
var cardName = regexp.MustCompile(`^[^\s,/]{1,67}$`)

// cards checks the form of the cards that an engine names.
func (r *refusal) cards(all []string) {
	if !r.most("cards", len(all), cardsMax) {
		return
	}
	for i, name := range all {
		if !cardName.MatchString(name) {
			r.add(fmt.Sprintf("cards[%d]", i), strconv.Quote(messages.CutText(name, addressBytesMax)), "one NIC, such as mlx5_0, mlx5_0:1 or 0000:18:00.0", "")
		}
	}
}

// describeGPU tells providers what an engine has said about its GPU. arch is the host's GOARCH.
func describeGPU(memory []*rdma.Memory, a *api.Attach, arch string) {
	for _, m := range memory {
		near := m.Near()
		near.Devices = a.GetCards()
		m.SetNear(near)
		if m.Device() != nil && arch == "amd64" && a.GetRing().GetComputeCapability() >= orderedFrom {
			m.SetOrdered()
		}
	}
}

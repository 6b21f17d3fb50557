package servers

import (
	"fmt"
	"strings"

	"kvferry/kv"
	"kvferry/pairing/paths"
)

// goodPage is the page size in tokens that the manual recommends for SGLang. It gives one 8-bit head of 64 elements a direct write.
const goodPage = 64

var smallPages = fmt.Sprintf("pages below %d KiB scatter in a busy server, and then take the ring instead of direct RDMA: set --page-size %d",
	paths.DirectPieceBytes>>10, goodPage)

// pagesDecidePath reports whether the settings of two servers may allow both the direct path and the ring.
func pagesDecidePath(p, d *server) bool {
	hasBoth := func(n *node) bool { return n == nil || !n.NoRing && !n.NoDirect && n.accepts(paths.Card) }
	return hasBoth(p.node) && hasBoth(d.node)
}

// hasSmallPages reports whether a server's scattered pages are too short for the direct path.
func hasSmallPages(s *server) bool {
	switch {
	case s.page >= goodPage, s.values["page-size"] == "" && s.on(moreFlags):
		return false
	case s.unknown != "":
		return s.page == 1
	}
	d := s.deployed()
	var bytes, tensors uint64
	for _, c := range d.Model.Components {
		if c.Kind != kv.Paged {
			continue
		}
		heads := uint64(max(1, c.Heads/d.TP))
		rows := uint64(d.PageTokens / max(1, c.RowTokens))
		bytes += uint64(len(c.Layers)) * heads * rows * s.headBytes(c)
		tensors += uint64(len(c.Layers))
	}
	return bytes < tensors*paths.DirectPieceBytes
}

// headBytes estimates the size of one row of one head in the server's type of cache.
func (s *server) headBytes(c kv.Component) uint64 {
	elements := c.HeadBytes / max(1, c.DType.Bytes())
	if !isGuess(s.format) && strings.Contains(s.format, "fp4") {
		return elements / 2
	}
	if t, err := kv.ParseDType(s.format); err == nil {
		return elements * t.Bytes()
	}
	return c.HeadBytes
}

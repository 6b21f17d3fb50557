package ctl

import (
	"fmt"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/internal/report"
)

func hasRails(p status.Pair) bool {
	return slices.ContainsFunc(p.Links, func(l status.Link) bool { return l.Rails != nil })
}

// railCounts returns the working and the possible rails of a pair's links, such as "7/8".
func railCounts(p status.Pair) string {
	var counts []string
	for _, l := range p.Links {
		if l.Rails != nil {
			c := l.Rails.Count()
			counts = append(counts, fmt.Sprintf("%d/%d", c.Have, c.Want))
		}
	}
	return joinDistinct(",", counts...)
}

// railNotes names the ports of a link that do not work, the GPUs without a card of their own, and the far ports that have carried a GPU's bytes.
func railNotes(l status.Link) (notes []string) {
	r := l.Rails
	if r == nil {
		return nil
	}
	for _, end := range [][2]status.Ports{{r.Local, r.Remote}, {r.Remote, r.Local}} {
		for _, f := range end[0].Failed {
			notes = append(notes, fmt.Sprintf("%s of %s does not reach %s: %s", f.Port, end[0].Node, end[1].Node, f.Why))
		}
		if len(end[0].Trying) > 0 {
			notes = append(notes, fmt.Sprintf("still trying %s of %s", strings.Join(end[0].Trying, ", "), end[0].Node))
		}
		if gpus := end[0].Switchless; len(gpus) > 0 {
			notes = append(notes, fmt.Sprintf("no NIC of %s shares a PCIe switch with GPU %s: %s", end[0].Node, strings.Join(gpus, ", "), status.SwitchAdvice))
		}
	}
	for _, f := range r.Far {
		gpu := "a GPU"
		if f.GPU != "" {
			gpu = "GPU " + f.GPU
		}
		notes = append(notes, fmt.Sprintf("far NIC: %s of %s carried %s of %s, last %s", f.Port, f.Node, report.Bytes(f.Bytes), gpu, ago(f.Last)))
	}
	if len(notes) > 0 && l.State == "idle" {
		notes = append(notes, fmt.Sprintf("the link is idle, and its rails were last seen %s", ago(r.Seen)))
	}
	return notes
}

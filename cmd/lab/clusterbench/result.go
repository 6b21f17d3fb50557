package clusterbench

import (
	"fmt"
	"io"

	"kvferry/internal/report"
)

// Result is the output of "kvferry bench cluster".
type Result struct {
	Clusters []Row `json:"clusters"`
}

// Row holds the figures of one cluster. A time that was not measured is 0.
type Row struct {
	Nodes   int `json:"nodes"`
	Engines int `json:"engines"`

	MembersS        float64 `json:"members_s"` // from the first process until all nodes know all members
	PairsS          float64 `json:"pairs_s"`   // until all pairs are ready too, at both sides
	RestartS        float64 `json:"restart_s"` // from the start of the restart until all nodes are joined and paired again
	StartCPUS       PerNode `json:"start_cpu_s"`
	PeakDescriptors int     `json:"peak_descriptors"` // of any node, until the end of the idle period
	LinksLost       int     `json:"links_lost"`       // counted at both ends of a link
	Warnings        int     `json:"warnings"`         // in all logs, errors included

	CPUPercent  PerNode `json:"cpu_percent"` // of one core, during the idle period
	MemoryMB    PerNode `json:"memory_mb"`   // at the end of the idle period, excluding the pools
	Descriptors PerNode `json:"descriptors"` // at the end of the idle period

	FirstRoomMS  float64 `json:"first_room_ms"` // median of the timed pairs
	NextRoomMS   float64 `json:"next_room_ms"`
	WorstExtraMS float64 `json:"worst_extra_ms"` // first room's time minus second room's time, for the worst pair
}

// PerNode summarizes a figure that each node has.
type PerNode struct {
	Mean  float64 `json:"mean"`
	Worst float64 `json:"worst"`
}

func (p *PerNode) add(v float64, nodes int) {
	p.Mean, p.Worst = p.Mean+v/float64(nodes), max(p.Worst, v)
}

func (p PerNode) text(decimals int) string {
	return fmt.Sprintf("%.*f (%.*f)", decimals, p.Mean, decimals, p.Worst)
}

// WriteText writes one table for the start, and one for the idle cluster.
func (r *Result) WriteText(w io.Writer) {
	measured := func(v float64) string {
		if v == 0 {
			return "-"
		}
		return fmt.Sprintf("%.1f", v)
	}
	start := report.Table{{"NODES", "ENGINES", "ALL JOINED S", "ALL PAIRED S", "CPU S", "PEAK DESCRIPTORS", "RESTART S", "LINKS LOST", "WARNINGS"}}
	idle := report.Table{{"NODES", "ENGINES", "CPU %", "MEMORY MB", "DESCRIPTORS", "FIRST ROOM MS", "NEXT MS", "WORST EXTRA MS"}}
	for _, c := range r.Clusters {
		start.Add(c.Nodes, c.Engines, measured(c.MembersS), measured(c.PairsS), c.StartCPUS.text(2), c.PeakDescriptors,
			measured(c.RestartS), c.LinksLost, c.Warnings)
		idle.Add(c.Nodes, c.Engines, c.CPUPercent.text(2), c.MemoryMB.text(0), c.Descriptors.text(0),
			measured(c.FirstRoomMS), measured(c.NextRoomMS), measured(c.WorstExtraMS))
	}
	fmt.Fprintf(w, "cluster startup; S is seconds; per-node figures are the mean, with the worst node in brackets\n%s\nidle cluster\n%s", start.Text(""), idle.Text(""))
}

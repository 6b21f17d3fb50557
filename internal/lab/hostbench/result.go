package hostbench

import (
	"fmt"
	"io"

	"kvferry/internal/base/report"
)

// Result is the output of "kvferry bench host".
type Result struct {
	Cases []Row `json:"cases"`
}

// Row holds the figures of one case. A piece is one page of one tensor. Times are CPU times for each piece.
// A figure is 0 if the profile has no sample for it.
type Row struct {
	Case       string  `json:"case"`
	Path       string  `json:"path"`
	Requests   uint64  `json:"requests"`
	Bytes      uint64  `json:"bytes"`
	PieceBytes uint64  `json:"piece_bytes"`
	WriteBytes uint64  `json:"write_bytes"` // the mean size of a work request
	SenderNS   float64 `json:"sender_ns"`
	ReceiverNS float64 `json:"receiver_ns"`
	PostingNS  float64 `json:"posting_ns"`
	SerialNS   float64 `json:"serial_ns"`
	Busiest    string  `json:"busiest"`           // the shared lock or goroutine that takes SerialNS
	GBPerS     float64 `json:"gb_per_s"`          // what SerialNS allows a host
	Ratio      float64 `json:"sender_to_posting"` // 0 unless each piece is a work request
}

// counts is what a run has moved.
type counts struct {
	requests, writes, bytes uint64
	gathered                uint64 // bytes that went by ring
}

func newRow(c Case, n counts, s shares) Row {
	pieces := float64(n.bytes / c.pieceBytes)
	r := Row{
		Case: c.Name, Path: "direct", Requests: n.requests, Bytes: n.bytes, PieceBytes: c.pieceBytes, WriteBytes: n.bytes / max(n.writes, 1),
		SenderNS: report.Ratio(float64(s.sender), pieces), ReceiverNS: report.Ratio(float64(s.receiver), pieces),
		PostingNS: report.Ratio(float64(s.posting), pieces), SerialNS: report.Ratio(float64(s.serial), pieces),
		Busiest: s.busiest, GBPerS: report.Ratio(float64(n.bytes), float64(s.serial)),
	}
	if n.gathered > n.bytes/2 {
		r.Path = "ring"
	} else if c.run == 1 {
		r.Ratio = report.Ratio(r.SenderNS, r.PostingNS)
	}
	return r
}

// WriteText writes the result as a table.
func (r *Result) WriteText(w io.Writer) {
	figure := func(v float64) string {
		if v == 0 {
			return "-"
		}
		return report.Digits(v)
	}
	t := report.Table{{"CASE", "PATH", "PIECE", "SENDER", "RECEIVER", "SERIAL", "GB/S", "BUSIEST", "SENDER/POSTING"}}
	for _, c := range r.Cases {
		t.Add(c.Case, c.Path, report.Bytes(c.PieceBytes), figure(c.SenderNS), figure(c.ReceiverNS), figure(c.SerialNS), figure(c.GBPerS), c.Busiest, figure(c.Ratio))
	}
	fmt.Fprintf(w, "%s\nSENDER, RECEIVER and SERIAL are nanoseconds of CPU time for each piece.\nGB/S is derived: a piece's bytes over SERIAL. Eight cards of 400 Gb/s carry 400.\n", t.Text(""))
}

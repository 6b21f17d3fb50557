package hostbench

import (
	"fmt"
	"io"

	"kvferry/internal/report"
	"kvferry/kv"
	"kvferry/pairing/paths"
)

// Result is the output of "kvferry bench host".
type Result struct {
	Cases []Row    `json:"cases"`
	Notes []string `json:"notes,omitempty"` // which sides were cut down to one host
}

// Row holds the figures of one case and length. Times are CPU times. A figure is 0 if the profile has no sample for it.
type Row struct {
	Case     string `json:"case"`
	Tokens   int    `json:"tokens"`
	Queued   int    `json:"queued"`
	Path     string `json:"path"` // of most bytes
	Requests uint64 `json:"requests"`
	Bytes    uint64 `json:"bytes"`

	// For each piece, which is one page of one tensor.
	PieceBytes uint64  `json:"piece_bytes"`
	WriteBytes uint64  `json:"write_bytes"` // the mean size of a work request
	SenderNS   float64 `json:"sender_ns"`
	ReceiverNS float64 `json:"receiver_ns"`
	PostingNS  float64 `json:"posting_ns"`
	SerialNS   float64 `json:"serial_ns"`
	Busiest    string  `json:"busiest"`           // the shared lock or goroutine that takes SerialNS
	GBPerS     float64 `json:"gb_per_s"`          // what SerialNS allows a host
	Ratio      float64 `json:"sender_to_posting"` // 0 unless shuffled pages go direct

	// For each request.
	PrefillMS      float64 `json:"prefill_ms"` // of the whole node
	DecodeMS       float64 `json:"decode_ms"`
	SerialMS       float64 `json:"serial_ms"`
	WireMS         float64 `json:"wire_ms"` // estimated, with a card for each rank of the narrower side
	AllocatedBytes uint64  `json:"allocated_bytes"`

	HeapBytes uint64 `json:"heap_bytes"` // the peak of both nodes' live heap
}

func (p *Pair) newRow(n counts, s shares) Row {
	piece := pieceBytes(&p.prefill.layout.Engines[0])
	pieces, requests := float64(n.bytes)/float64(piece), float64(n.requests)
	cards := float64(min(p.prefill.width(), p.decode.width()))
	r := Row{
		Case: p.of.Name, Path: string(n.path()), Requests: n.requests, Bytes: n.bytes, PieceBytes: piece, WriteBytes: n.cardBytes / max(n.writes, 1),
		SenderNS: report.Ratio(float64(s.sender), pieces), ReceiverNS: report.Ratio(float64(s.receiver), pieces),
		PostingNS: report.Ratio(float64(s.posting), pieces), SerialNS: report.Ratio(float64(s.serial), pieces),
		Busiest: s.busiest, GBPerS: report.Ratio(float64(n.bytes), float64(s.serial)),
		SerialMS: report.Millis(s.serial) / requests, WireMS: 1e3 * float64(n.bytes) / requests / (cards * cardRate),
		AllocatedBytes: n.allocated / n.requests, Queued: len(p.queue),
		PrefillMS: report.Millis(s.sender) / requests, DecodeMS: report.Millis(s.receiver) / requests,
	}
	if n.path() == paths.Direct && p.of.Pages.Run == 1 {
		r.Ratio = report.Ratio(r.SenderNS, r.PostingNS)
	}
	return r
}

// pieceBytes returns the size of a page of an engine's first paged tensor, or else of a slot.
func pieceBytes(e *kv.Engine) uint64 {
	for _, s := range e.Shards {
		if s.PageTokens > 0 {
			return s.PageStride
		}
	}
	return e.Shards[0].PageStride
}

func (n counts) path() paths.Path {
	switch {
	case n.outboxBytes > n.bytes/2:
		return paths.Peer
	case n.ringBytes+n.outboxBytes > n.bytes/2:
		return paths.Ring
	}
	return paths.Direct
}

// WriteText writes the result as two tables.
func (r *Result) WriteText(w io.Writer) {
	figure := func(v float64) string {
		if v == 0 {
			return "-"
		}
		return report.Digits(v)
	}
	pieces := report.Table{{"CASE", "PATH", "PIECE", "SENDER", "RECEIVER", "SERIAL", "GB/S", "BUSIEST", "SENDER/POSTING", "TOKENS"}}
	requests := report.Table{{"CASE", "PATH", "TOKENS", "CACHE", "SERIAL MS", "WIRE MS", "SERIAL/WIRE", "ALLOCATED", "HEAP", "QUEUED", "PREFILL MS", "DECODE MS"}}
	for _, c := range r.Cases {
		tokens := report.Grouped(uint64(c.Tokens))
		pieces.Add(c.Case, c.Path, report.Bytes(c.PieceBytes), figure(c.SenderNS), figure(c.ReceiverNS), figure(c.SerialNS), figure(c.GBPerS), c.Busiest, figure(c.Ratio), tokens)
		requests.Add(c.Case, c.Path, tokens, report.Bytes(c.Bytes/c.Requests), figure(c.SerialMS), figure(c.WireMS), figure(report.Ratio(c.SerialMS, c.WireMS)),
			report.Bytes(c.AllocatedBytes), report.Bytes(c.HeapBytes), report.Grouped(uint64(c.Queued)), figure(c.PrefillMS), figure(c.DecodeMS))
	}
	fmt.Fprintf(w, `%s
SENDER, RECEIVER and SERIAL are nanoseconds of CPU time for each piece.
GB/S is derived: a piece's bytes over SERIAL. Eight NICs of 400 Gb/s carry about %g.

%s
These figures are for one request. The node keeps up with its NICs while SERIAL/WIRE is below 1.
WIRE MS is an estimate: %g GB/s for each of the request's ranks, on the side that has fewer.
HEAP is the peak of both nodes' live heap. PREFILL MS and DECODE MS are each node's whole CPU time.
`, pieces.Text(""), ranks*cardRate/1e9, requests.Text(""), cardRate/1e9)
	for _, note := range r.Notes {
		fmt.Fprintln(w, note)
	}
}

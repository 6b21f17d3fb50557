package transfer

import (
	"slices"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// drain closes the grants of a room that has ended.
func (r *Receiver) drain() {
	r.move(ReceiverDraining)
	r.fenceBy.set(r.now.Add(r.limits.Drain))
	for _, w := range r.writers {
		if !w.named {
			continue
		}
		if w.state == grantLive {
			r.revoke(w)
		}
		r.closeQuiet(w)
		r.fenceLost(w)
	}
}

// fenceLost requests a fence if a lost writer's grant is still open after its revoke. A
// lost writer will never send Quiet.
func (r *Receiver) fenceLost(w *writer) {
	if r.state == ReceiverDraining && w.lost && w.state == grantOpen {
		r.emit(Fence{Peer: w.engine})
	}
}

// release returns the pages to the engine once every grant is closed.
func (r *Receiver) release() {
	for _, w := range r.writers {
		if w.named && w.state != grantClosed {
			return
		}
	}
	r.fenceBy.clear()
	r.free()
	r.linger()
}

func (r *Receiver) free() {
	if !r.released {
		r.released = true
		r.emit(ReleasePages{})
	}
}

// close closes the machine once it has an outcome and nothing left to send.
func (r *Receiver) close() {
	if r.outcome == nil || len(r.box.entries) > 0 || r.waitBy.isSet() {
		return
	}
	r.lingerBy.clear()
	r.outcomeBy.clear()
	r.move(ReceiverClosed)
	r.emit(Closed{})
}

func (r *Receiver) onRevoked(ev Revoked) {
	w := r.writerBy(ev.Grant)
	late := w != nil && w.state == grantOpen && ev.Closed // the provider has closed the grant after all
	if w == nil || w.state != grantRevoking && !late {
		return
	}
	if ev.Closed {
		w.state, w.stuck = grantClosed, ""
		return
	}
	w.state = grantOpen
	r.closeQuiet(w)
	r.fenceLost(w)
}

// onQuiet handles a writer's report that its writes have stopped. Only writes on the
// listed generations may still land.
func (r *Receiver) onQuiet(w *writer, q *messages.Quiet) {
	list, bad := generations("unknown", q.GetUnknown(), &r.limits)
	if bad != nil {
		r.answerMismatch(w.engine, bad)
		return
	}
	if w.named && !w.quiet {
		w.quiet, w.unknown = true, list
		owes := !w.isDone || w.unscattered()
		if r.open() && owes && !r.decides() {
			// The writer has reported its failure to the decider. Limit the wait for the
			// outcome, because a decider that never opened the room sends none.
			r.quietBy.set(r.now.Add(r.limits.Word))
		}
		if r.state == ReceiverDraining {
			r.closeQuiet(w)
		}
	}
	r.send(w.engine, &messages.QuietAck{})
}

// closeQuiet handles a grant that stayed open after Revoke, once its writer has sent
// Quiet. The grant is closed if every generation listed in Quiet is fenced here. Otherwise
// closeQuiet requests the missing fences.
func (r *Receiver) closeQuiet(w *writer) {
	if r.state != ReceiverDraining || w.state != grantOpen || !w.quiet {
		return
	}
	closed := true
	for _, g := range w.unknown {
		if !r.fencedHere(w, g) {
			closed = false
			r.emit(Fence{Peer: w.engine, Generation: g})
		}
	}
	if closed {
		w.state = grantClosed
	}
}

// fencedHere reports whether g is fenced and the fence did not leave w's grant open.
func (r *Receiver) fencedHere(w *writer, g rdma.Generation) bool {
	return slices.Contains(w.fenced, g) || w.stuck == "" && g.Number < r.fencedBelow[w.engine]
}

// onFenced handles any fence, including one that another room requested. Grants that the
// fence could not close are quarantined.
func (r *Receiver) onFenced(ev Fenced) {
	for _, w := range r.writers {
		if !w.named || !slices.Contains(ev.Engines, w.engine) {
			continue
		}
		open := slices.IndexFunc(ev.Open, func(o rdma.OpenGrant) bool { return o.Grant == w.grant })
		if open >= 0 {
			r.quarantine(w, ev.Open[open].Reason)
			continue
		}
		w.stuck = ""
		w.fenced = addGeneration(w.fenced, ev.Generation)
		switch {
		case w.state != grantOpen || r.state != ReceiverDraining:
		case ev.Others:
			r.closeQuiet(w)
		default:
			w.state = grantClosed
		}
	}
}

// quarantine records that a fence could not close w's grant. It emits Quarantine whenever
// the reason changes.
func (r *Receiver) quarantine(w *writer, reason string) {
	if reason == "" {
		reason = "the fence could not close the grant"
	}
	if r.state == ReceiverDraining && w.state != grantClosed && w.stuck != reason {
		r.emit(Quarantine{Grants: []rdma.GrantID{w.grant}, Reason: reason})
	}
	w.stuck = reason
}

// fenceOpen requests one fence for each node that still has an open grant, and schedules
// the next attempt.
func (r *Receiver) fenceOpen() {
	r.fenceBy.set(r.now.Add(r.limits.Refence))
	var nodes []messages.Node
	for _, w := range r.writers {
		if !w.named || w.state == grantClosed || w.state == grantInstalling {
			continue
		}
		m, _ := r.pairing.Member(true, w.engine.Rank)
		if !slices.Contains(nodes, m.Node) {
			nodes = append(nodes, m.Node)
			r.emit(Fence{Peer: w.engine})
		}
	}
}

package engine

import "kvferry/messages"

// kind holds the rules in which naming and pooled engines differ. *naming and *pooled implement it, and New chooses one.
// Its methods belong to the Machine's step: they may emit effects, and open or end requests.
type kind interface {
	callerRules
	queueRules
	pageRules
}

// callerRules takes the calls of an engine, and gives it their results.
type callerRules interface {
	// onCall handles a call. It ignores the calls of the other kind.
	onCall(call Event)
	// onPair takes the new state of the pair with an instance.
	onPair(peer string, pair Pair)
	// tellRefused fails the call of a request that never had a room. It returns the cause that the caller gets.
	tellRefused(q *request, cause *messages.Cause) *messages.Cause
	// tellResult gives the caller the result of its room. It returns the outcome that the caller gets.
	tellResult(q *request, result *Ended) *messages.Outcome
	// tooLate returns the cause for a request whose room has already ended with the given cause.
	tooLate(ended *messages.Cause) *messages.Cause
}

// queueRules decides when a request leaves Machine.queue. A naming engine's request waits there until it has
// found its prefill, and a pooled engine's until it has pages.
type queueRules interface {
	// serve opens the rooms of the requests whose turn has come. It runs after every event.
	serve()
	// onFound handles a queued request whose prefill instance and DP rank are certain.
	onFound(q *request, at Prefill)
	// onAnswer handles another engine's answer about a queued request.
	onAnswer(q *request, a Arrival, answer *messages.Inquired)
	// decline follows the abort of a request without a room, for the engines that its Drop does not reach.
	decline(q *request, cause *messages.Cause)
	// queueState returns what decode's inquiries say about the queue.
	queueState() messages.Inquire_Queue
	// timedOut returns the cause for a request whose time limit passed in the queue.
	timedOut(q *request) *messages.Cause
	// waitsFor explains the wait of a request that is queued, here or at decode. Otherwise it returns "".
	waitsFor(q *request) string
}

// pageRules accounts for the pages of an engine.
type pageRules interface {
	// onAnnounced notes that a request has pages on the other side. q may be nil.
	onAnnounced(q *request)
	// settle frees the pages of a request once nothing uses them. If the caller also has the result,
	// settle forgets the request. No other function frees a page.
	settle(q *request)
	// crowded reports whether prefill's rooms without a grant leave too few pages for a prompt.
	crowded(length uint64) bool
	// shed fails those of the stalled requests that block other requests. It gets them oldest first.
	shed(stalled []*request)
	// holding returns what the engine holds, without the count of quarantined pages.
	holding() Holding
	// sourcePages counts the pages that the requests of a prefill engine hold.
	sourcePages() int
}

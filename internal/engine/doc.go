// Package engine makes the decisions of one prefill or decode engine: which request gets pages,
// which waits or is refused, when pages are free again, and what callers and peers learn.
//
// It has three state machines. Each machine takes the current time and one event, and returns effects.
// None of the machines has a clock, a goroutine or a logger. The actors and the simulator both carry out
// the effects.
//
//   - Machine is one engine.
//   - Room is one room (the transfer of one request) of an engine. It wraps a sender or receiver of
//     package transfer and tracks the room's writes and grants in flight.
//   - Drops belongs to the node. It notifies prefill of requests that decode has given up.
//
// A request gets its pages from one of two sources. A pooled engine leaves allocation to the Machine, so
// the engine's requests may queue for pages. A naming engine has its own allocator and names the pages in
// its calls; the Machine only checks the named pages.
//
// ARCHITECTURE.md defines grant, fence, generation, decider and quiet.
package engine

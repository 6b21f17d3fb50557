// Package engine makes the decisions of one prefill or decode engine: which requests get a room,
// which wait or are refused, when pages are free again, and what callers and peers learn.
//
// SGLang and vLLM are naming engines. A naming engine has its own allocator and names the pages in its calls,
// and this package only checks the named pages. Begin with call_naming.go for the calls, and naming.go for
// what they do. The last section describes the other kind, pooled engines, and kind.go lists how the two differ.
//
// The package has three state machines. Each takes the current time and one event, and returns effects.
// None of the machines has a clock, a goroutine or a logger. The actors and the simulator both carry out
// the effects.
//
//   - Machine is one engine.
//   - Room is one room (the transfer of one request) of an engine. It wraps a sender or receiver of
//     package transfer and tracks the room's writes and grants in flight.
//   - Drops belongs to the node. It notifies prefill of requests that decode has given up.
//
// docs/glossary.md defines the terms. The scenarios that are cited below are in testdata.
//
// # Naming engines
//
// A decode engine names its pages when it opens a room, and a prefill engine names them with each chunk.
//
//   - A page that an open room may write is refused for any other room, with an error that names both rooms. The
//     page is free when its room is complete, or failed and then quiet.
//   - A room number cannot be reused for a while after its room ends: for the longest time limit that the engine
//     has given any room. A room cannot be retried under the same number: its attempt is always 0.
//   - A request may name its prefill by instance, by address or not at all. In the last case decode asks all paired
//     instances, and the engine that knows the room answers. An address selects among the instances that decode
//     knows; if several have it, all are asked. If decode knows none and the request has a contact address, the
//     node joins there, as far as the policy of node/internal/contact allows.
//   - Decode may expect a room whose request waits in the engine's own queue. It then sends Inquire every second,
//     and each one renews the lease of prefill's pages. A lease lasts at least three seconds, so that two inquiries
//     may be lost. While prefill lacks pages, it runs from decode's last step, if decode reports its steps.
//   - Either half of a request may come late by any time below its limit. verdict.go has the facts on which decode ends
//     a request sooner, such as another prefill instance that has it (scenario 15).
//   - A loss reaches every request that needs the lost engine, paired or not (scenario 17). A later request waits for
//     meetWait at most.
//   - An engine that stops giving signs of life becomes silent, and the rooms that still need it fail (scenario 16).
//   - Decode may open a room before its router asks. Some routers contact decode only after prefill has answered.
//     If only one decode instance is paired, prefill offers it each request as the request begins. Decode compares
//     hash and length when the router's request arrives.
//
// # All engines
//
//   - Memory has one owner. A node refuses an engine whose tensors or metadata rows overlap those of another of its
//     engines, by file and byte range. If an engine runs in its node's process, the node also checks it against the
//     in-process engines of other nodes. For nodes in different processes, this check relies on a lock on the
//     memory's file. Device memory has no file that can be locked, so the check misses its overlaps between
//     processes. An engine keeps its memory until all its grants are closed.
//   - Every failure reaches the other side, even if the two instances are not paired (scenario 23). Decode's node
//     sends Dropped to all ranks of the prefill instance, paired or not, and to engines that join it within
//     dropKeep. Prefill uses its record of the room to answer an Inquire or a Grant. A queued request at decode
//     also fails if a prefill engine that reported it as open or queued is lost. Likewise, prefill fails a request
//     if a decode engine that asked about it is lost.
//
// A request is stalled in three cases:
//
//   - its queue at decode has stood still for StallAfter;
//   - the oldest request of that queue has waited for twice StallAfter;
//   - prefill finished computing it at least StallAfter ago, and no decode engine has asked for it. If the request has a
//     starved lease, this counts only while the engine is starved.
//
// A naming prefill engine has its own queue, which the node cannot see. By default, such an engine drops no stalled
// request. If StalledShare is set, it applies whether or not a request waits. Pages that several requests share count once.
//
// # Pooled engines
//
// A pooled engine leaves allocation to its node, so its requests may queue for pages. The type pooled, in
// pooled*.go, has these rules.
//
//   - Requests queue for pages in order. A caller's Wait counts from its call, and covers both the queue and the
//     wait for the other side (scenario 25). If the room expires, a caller that spent most of its time in the queue
//     gets no capacity instead of expired. So does prefill's caller if decode still has the request queued.
//   - Decode reports queued requests to prefill with Inquire. The answer says whether prefill has the request, has
//     pages for it, or has given it up.
//   - Decode reserves a quarter of its pool for requests that have pages at prefill, and those may overtake in the
//     queue. Other requests are limited to three quarters (UnannouncedShare). The reserve makes a deadlock rare:
//     each side's pool could otherwise fill with requests that are queued at the other side. If the deadlock still
//     occurs, prefill waits for StallAfter. It then fails rooms that have no grant, newest first, until its pool
//     has space for a request that has a grant (scenario 24). A request may also have a grant from only some decode
//     ranks. Prefill then fails only rooms that are blocked at one of those ranks.
//   - Either side may come first. A caller may wait for pages at decode before it calls prefill. So a request may
//     also use the reserved quarter if prefill has not seen it or the instances are not paired, and it has waited
//     for routerSkew and heads decode's queue. It must also need more than three quarters of the pool, or the whole
//     queue must fit in the free pages.
//   - Prefill's pool is crowded when rooms without a grant leave too few pages for such a request. The request must
//     then also have waited for half of its time limit, so that those rooms use decode's reserved quarter first.
//   - Decode's ranks follow the decider. If a request has to queue at another rank, that rank gives it pages only
//     after the decider has done so, and in the decider's order. The ranks therefore do not fill up with different
//     requests. For the same reason a rank uses only as many pages as the smallest rank of its DP group has. After
//     inquiryEvery, a rank stops waiting for a decider that does not have the request. The decider's first answer
//     never ends that wait, because it may be out of date.
//   - A decode replica that takes nothing does not stop the others (scenario 22). A replica is one DP group of an
//     instance. Stalled requests, defined above, may claim at most three quarters of prefill's pool (StalledShare).
//     This bound applies while another replica still takes requests and a request waits for prefill's pages. It is
//     lower if the waiting request needs more than the remaining quarter. The newest stalled requests beyond the
//     bound fail with no capacity. With a single replica stalled requests simply wait.
package engine

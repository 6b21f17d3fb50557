// Package sim runs randomized fault-injection simulations of a small cluster.
//
// A run steps the real state machines of packages engine, transfer, pairing and cluster, and moves
// real bytes. Actors, callers, networks, NICs, gossip and clocks are simulated. A seed determines
// the deployment, the requests and the faults, so a run repeats exactly on every machine.
//
// A run has two phases. In the first, random requests meet injected faults. In the heal phase
// everything must end, all resources must be free again, and new requests must complete. An oracle
// checks the rules below throughout.
//
// The engines of a run are of one of two kinds. For a pooled engine, the node allocates the pages.
// A naming engine allocates its own pages and names them in its calls to the node.
//
// Time is virtual: all events of a run are entries of one queue, on one goroutine.
//
// # Runs
//
// A run has 2 to 10 hosts, whose NICs behave like one of the providers: tcp, verbs or shm. Up to six requests, with
// up to three attempts each, meet a random subset of the faults. After them one more request must complete, or a
// scripted scenario runs, such as a burst, a stalled replica or a lost outcome. Finally the cluster must go idle.
//
// Four runs in five have naming engines, which call their nodes as the plug-ins for SGLang and vLLM do. A request is
// concurrent if the router asks both sides at once, and opened if it comes to decode after prefill's answer. It may carry a
// contact address. Some runs have a second prefill instance, and requests that name the wrong one. In some, the engines give
// signs of life.
//
// In most runs with naming engines, one side or both have rings, and their engines may stop
// with open orders, or fail them. Half of these also take the direct path, on NICs that may refuse a probe, or move
// wrong bytes from some generation on.
//
// A quarter of the runs with naming engines adds what vLLM needs. Each side draws its own cache groups, which may differ in
// page size, share memory or hold state. Decode may expect the requests in its queue, while prefill gives them a lease.
// The servers may have both roles in one memory, so that requests go in both directions. Some of these runs have a
// chunked window, or send an incomplete last row.
//
// More than a third of all runs have rings on both sides and verify their rooms, as servers with GPUs do. Of the others, two
// in five verify. In some verified runs, bits flip in flight and after landing. In half of the verified runs
// with two rings, prefill has an outbox. Its drivers may refuse or hang, or be unable to replace it, and the ring may be forbidden.
// In a third of all runs with two rings, most generations count as shared memory, so that an outbox may lie in host memory.
//
// Every fifth seed has the default time limits, and ends with pauses of the network of up to 10 s. In the other runs
// the limits are shorter, and a silent peer is dead after about 2 s. Every fiftieth seed ends with a sick network instead
// of pauses. Half of those have a second provider, and must lose no request. In the others a request must end within 75 s.
// Another seed in fifty ends with links that are slow for up to four minutes, and must lose no request.
//
// # Faults
//
//   - messages: lost, delayed, reordered or duplicated; a message arrives again seconds later.
//   - network: one direction, a link or a host is cut off; partitions; slow receivers.
//   - pauses: of all networks or only the data's, in both directions or one; a data connection is dropped in silence.
//   - a sick network: small pieces and messages pass, and large ones vanish.
//   - processes: crash, pause, orderly exit, clock jump.
//   - actors: the actor of a room or a peer crashes; link events are late.
//   - pairing: late announcements; a request arrives as a link goes idle, or after an idle peer lost its state.
//   - engines: detach and attach again; two engines claim the same memory; restart with another protocol version or
//     pool size; a server freezes while its node runs on, for less or more than the silence timeout.
//   - layouts: random parallel sizes and prefixes.
//   - transport: a NIC, session or stripe fails; writes or arrivals are lost or late; fences are slow or needless.
//   - aborts: callers give up or retry early.
//   - callers: come late by any time below their limit, free late, reuse a room number, pass wrong pages or chunks, or
//     name the wrong prefill.
//   - contacts: the node may not dial, or the address refuses or does not answer.
//   - resources: full pools.
//
// # Rules
//
// A failure names the rule that is broken. docs/glossary.md defines the terms.
//
//   - wrong-bytes: a complete room has a byte that prefill did not compute, or decode's cache was written outside
//     the part that it asked for.
//   - wrong-value: the value that prefill sends with the cache, such as the first token, comes from another room or
//     rank.
//   - wrong-prompt: a room completes although its callers disagree about the request or name invalid pages.
//   - not-arrived: a receiver completes before all its arrivals are reported.
//   - outside, no-grant, foreign-grant, wrong-room: a byte lands without a grant for that byte, writer and room.
//   - after-close: a byte lands after its grant was closed or its page was released.
//   - read-after-free: a sender posts a write from released pages, or a NIC starts to read such pages for a write.
//   - shared-page: two rooms may write the same byte.
//   - false-alarm: a node gives up the direct path for good, or calls a room corrupt, although the bytes are right.
//     Or it calls an engine silent before the timeout, or one that has never given a sign of life.
//   - unchecked: in a run that verifies, a room completes without having compared its sums. Or another run has an outbox on a GPU.
//   - shared-slot: a slot of a ring is reused while its order is open, or while a peer may still write it. Or a
//     outbox slot is reused before an engine has scattered it.
//   - no-link, stale-outbox: an engine gets an outbox that no partner can reach, or keeps one that it does not need.
//   - order-after-free: a server copies for a room whose pages it has freed.
//   - two-owners: an engine attaches to memory that another engine still uses.
//   - released-twice: a room releases its pages twice.
//   - two-outcomes: a room is complete at one participant and failed at another.
//   - unknown-outcome: a participant does not learn the outcome although no connection was lost.
//   - let-in: an engine opens a room that has already ended there.
//   - told-twice, broken: a caller gets a notice twice or out of order, or a node ends its connection with an
//     engine.
//   - early-complete: a prefill engine that allocates its own pages gets Complete before its last chunk.
//   - not-complete: a request fails without a fault.
//   - no-fact: a request fails before its time limit, although none of the facts below holds.
//   - fact-ignored: a naming engine knows that an engine which a request still needs is lost, and the request does not fail soon,
//     paired or not. A room whose bytes have landed may still complete. A later request waits for the pair as for a first contact.
//   - starved: a stalled decode replica blocks a request for another replica, although prefill limits their share.
//   - early-pages: a decode engine that watches for a room is told to take pages, although prefill has not opened it.
//   - dead-end: the two sides wait for each other's pages.
//   - waited-out: a caller keeps waiting for a request that has ended elsewhere, or that a fact has doomed.
//   - over-limit: a caller waits longer than its limit.
//   - over-lease: prefill keeps a request for longer than its lease, although nobody expects it. Or prefill lacks pages
//     for that long, and keeps the requests of a decode engine that makes no steps.
//   - connect-before-fence: a generation connects before the previous one is fenced.
//   - replaced, unfit: a live engine is replaced, or compatible instances are reported as incompatible.
//   - needless-link: a node sends to a node whose engines are unrelated to its own.
//   - restless: the links do not come to rest after the last room. A link that is kept open must be up. Every other
//     link must be idle, with no session, timer or traffic.
//   - stale-engine: at rest, a directory lists an engine that is gone.
//   - unwatched: a link stays idle although an open room depends on it, or a frozen peer does not become suspect.
//   - false-outage, slow-wake: without a fault, a link or pairing fails, or a wake-up delays a room.
//   - stuck: a room, page, grant or write is left after all deadlines, or a link or pairing is missing.
//   - panic, endless: a state machine panics, or the run does not end.
//
// # Facts
//
// The rule no-fact holds in every run and phase. The oracle takes each fact from what the simulator has done.
//
//   - To the request: a caller has aborted or retried it, made a mistake, named the wrong prefill or an incompatible
//     instance, or used its number or its pages for another request. One of its writes or orders has failed, one of
//     its bits is flipped, or the actor of its room has crashed. Or one link has broken more often than a write may be
//     repeated, each time after it carried a write of the request.
//   - To its two instances, since the cluster last settled: a node, an engine or a link between them has ended, a node
//     is frozen, an engine is silent, or gossip has declared a node dead. The loss of another instance is no fact.
//   - Bytes may stand still: the request has a grant and a chunk, and messages, sessions or GPUs have been disturbed.
//   - Prefill's cache is full: this request and others need more than three quarters of it. For a naming engine, that
//     is a fact only if its stalled share is set.
//   - Its lease has passed without a grant. Or it has a contact address, and the contact has failed or the wait for it is over.
//
// That the other half of a request has not arrived yet is no fact. Neither is a pause, nor a session or a write that it ends,
// nor a slow link that moves.
package sim

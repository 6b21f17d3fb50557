// Package ring decides how writes travel when a provider cannot reach an engine's cache, as on a GPU.
//
// Such an engine has a ring: a few slots of host memory, which the provider can reach. The Machine cuts a
// room's writes into parts of one slot each. A part goes through these steps, and different parts are at
// different steps at the same time:
//
//  1. The sender asks, and the receiver opens one of its slots to the sender's provider.
//  2. The sender takes a slot of its own, and orders its engine to gather the part into it.
//  3. The provider writes one slot into the other. The sender then says where the bytes belong, and its writes have landed.
//  4. The receiver checks that against the room's grant, and orders its engine to scatter the part.
//  5. The receiver reports an arrival to its room, and tells the sender. Unscattered tells the sender's room if this fails.
//
// If only one side has a ring, the other side's steps are left out, and the provider does that side's gather
// or scatter as it writes.
//
// If the provider can reach both caches, a write with long pieces passes the rings by. Before the first such
// write of two engines in a generation, a test write must take the same way and arrive intact.
//
// If decode's GPU can read prefill's, the sender's engine has an outbox: a second ring, on its GPU.
// Once the receiver's engine has mapped it, a part is gathered into one of its slots and scattered from there, and the
// provider moves nothing. The other steps stay. A pair prefers that to the direct path. outboxes.go has the rules.
//
// An engine without such an outbox gets one in host memory, with its first write to another ring of its host. That one works
// in the same way, but saves only the provider's copy, and its path is still the ring.
//
// Package packing cuts and checks the parts. The Machine also drives package sums, whose orders travel with its own.
//
// The Machine never waits for an engine. It ends writes and closes grants at once, and only the slot of an
// open order stays taken. The engine itself keeps a room's pages until its orders have ended.
//
// These rules hold as well:
//
//   - A part may carry several writes, and may end inside a page or a row.
//   - When a generation ends, its parts end, and the room posts their writes again. For those that had landed, the receiver asks it to.
//   - While parts wait for orders, a room's limits Progress and Standstill do not run out. If a pair of engines lands nothing for
//     the time patience, its rooms fail, and the cause names the engine. Time that it waits for a link, or in a queue that advances, does not count.
//   - A slot is reused only when its order is answered and its grant is closed. If a revoke leaves the grant open,
//     the writer is fenced. Each attachment has a new ring.
//   - No server holds all slots of a peer's ring, whatever its number of ranks.
//   - If the provider refuses a direct write because it cannot reach the device, the write takes the ring, and the
//     pair is treated as after a failed test write.
//   - A test write whose generation is fenced or falls silent is repeated in the next one. It has failed if that happens again.
//     If its rooms may not take the ring, it is repeated for the time barredPatience, and once after any other break.
//   - After a damaged room, a pair leaves the direct path as after a failed test write. But only the time soundFor of direct
//     writes resets the length of that pause.
//   - A node offers an exported cache and its probe region to each provider. A provider that refuses any region
//     gets none, and the engine's description says why. For the test writes of an engine without a ring, its node lends
//     host memory.
//   - On the direct path, rows of different components and layers that are adjacent on both sides are merged, in
//     copies and in grants, before the copies are cut into writes.
//
// Each job has its own type and files: sender, receiver and outboxes. They share the rings, links and orders in core.go.
//
// The Machine is pure. The transport actor drives it, and so does the simulator.
package ring

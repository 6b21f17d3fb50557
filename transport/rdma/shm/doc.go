// Package shm implements rdma.Provider between processes on one host. The sender maps the
// receiver's pool and copies into it. No payload passes through the kernel, and the receiver
// only counts arrivals.
//
// # Shared memory
//
// A session uses an abstract Unix socket, over which each side passes file descriptors for:
//
//   - its table of grants, sealed so that the peer can only read it;
//   - its board, on which the peer reports arrivals. Each of the peer's copiers has a 64-bit
//     word on the board, its slot, which identifies the grant that it is using;
//   - its regions, each before the first grant that refers to it.
//
// Grants, arrivals and refusals then travel through shared memory alone. Grant writes the table
// entry before it returns, so a write cannot overtake its grant. A session has a copier
// goroutine for each receiving rank that has writes, up to eight. The writes of one grant stay
// with one copier, and land in order.
//
// # Stopping writes
//
// A copier divides each write into chunks of at most 256 KiB.
// Each table entry holds a token that is never reused. The two sides follow this protocol:
//
//	copier, for each chunk:  store the token in its slot, then load the entry
//	Revoke and Fence:        clear the entry, then load every slot
//
// The copier copies only if the entry still holds the token, and clears the slot afterwards.
// Revoke and Fence wait only if a slot holds the token. The four operations use sync/atomic,
// which is sequentially consistent even between processes. On amd64, a store uses XCHG. On
// arm64, a store uses STLR, and the CPU cannot reorder it with a later load (LDAR). So either the
// copier sees the cleared entry, or the receiver sees the token in the slot.
//
// Loading the entry is an acquire operation, and clearing the slot is a release operation. The
// CPU therefore keeps the copy between those two steps. Non-temporal stores need a store fence
// in addition.
//
// The copier counts an arrival after the last byte and before it clears the slot. A receiver
// that sees an empty slot therefore sees the arrival, and the bytes too.
//
// A chunk takes microseconds, unless the sender is stopped in the middle of it by SIGSTOP, a
// debugger or a frozen cgroup. Revoke and Fence then give up after CopyTimeout, and report only
// the chunks' grants as open. They stay open until the slots are cleared or a pidfd shows
// that the sender has exited. A second Revoked event reports when a revoked grant finally
// closes. That event comes only after the session has been fenced.
//
// At the sender, Fence waits for one chunk of each copier at most, and a partly copied write
// completes as Unknown. If a write has begun, Quiesce lets it finish, which needs no help from the peer.
//
// # Trust
//
// Each side checks that the other runs as the same user; such processes can often debug each
// other anyway. It is the sender that checks rows against grants, so a hostile or broken peer
// can:
//
//   - read and write every region that was ever granted to it, even after Revoke and Fence;
//   - read the table of its own session;
//   - report false arrivals, and keep a grant open by leaving its token in the slot;
//   - waste CPU time with spurious wake-ups;
//   - allocate the pages of the board (1 MiB) and of the table (1 GiB).
//
// It cannot make this process crash, access other memory, block forever or leak descriptors.
// The seals and length of each received file are checked, shared data is copied before it is
// validated, and no send waits for the peer. Use tcp for peers that you trust less.
//
// The kernel charges a page to the cgroup of the process that touches it first. If the kernel
// supports MADV_COLLAPSE, the used parts of a region get huge pages when the region is first
// shared, and after each session.
//
// # Unreachable peers
//
// Both processes need the same host, network namespace and user, and a kernel that passes
// descriptors and provides pidfds. Otherwise Disconnected promptly carries an
// *UnreachableError, and the node tries its next provider. An absent or unresponsive peer gives
// an ordinary error.
//
// # Locks
//
// Provider.mu guards the provider and its sessions. It is never held during a copy, but may be
// held during a non-blocking send. outbound.mu is held while receiving the peer's messages, which
// add and remove the regions that this side writes to. Code that needs both locks takes
// Provider.mu first. A copier holds outbound.mapped for a turn, and may take the other two meanwhile.
package shm

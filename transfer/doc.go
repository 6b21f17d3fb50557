// Package transfer implements the protocol of a room: the transfer of one request's KV
// cache. Each prefill engine of the room runs a Sender, and each decode engine runs a
// Receiver. Both are pure state machines that take the time and one event and return
// effects. An actor or the simulator carries out the effects.
//
// The comments use these terms:
//   - The caller is the local code that opened the room. A room is announced once the
//     prefill caller has opened it.
//   - A receiver elects the senders that hold its part of the cache. Each elected sender
//     that it needs for this request gets a grant: the permission to write to the
//     receiver's pages. These senders are its named writers. The others get an
//     excuse, which says that the receiver needs nothing from them.
//   - A write lands when its bytes reach the receiver. The receiver's transport reports
//     this as one or more arrivals.
//   - A participant is a receiver or a named writer. It votes by reporting that its part
//     is finished: a writer with its last Done, a receiver with Landed.
//   - The decider is the first receiver. It decides the outcome for all participants.
//   - A generation is one data connection between two nodes. A fence ends it, so that
//     none of its writes can land later.
//   - A sender is quiet when the room has ended and all its writes have stopped.
//
// docs/protocol.md lists the states, transitions and invariants. A test keeps those lists
// equal to the code.
package transfer

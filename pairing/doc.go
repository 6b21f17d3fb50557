// Package pairing decides which nodes are connected and which prefill and decode
// instances may transfer caches to each other. It consists of two state machines.
//
// A Link is one end of the connection between two node incarnations (a node gets a new
// incarnation at each restart). It numbers and checks all envelopes between them. It
// marks the link as suspect when the peer stops answering. It also negotiates the data
// connections, which are called generations. Each generation ends with a fence, after
// which none of its writes can land.
//
// A Directory tracks all engines known to one node. Nodes exchange catalogs, the lists of
// their attached engines. Each rank of an instance has a slot that one engine holds, and
// the holders form the instance's roster. Two instances are paired when their rosters are
// complete and compatible, and the nodes involved have reported that they are ready. The
// pair then accepts rooms, which are the transfers of single requests.
//
// Describe and Parse convert engine descriptions to and from protobuf.
//
// Each machine takes the time and one event and returns effects. It has no clock,
// goroutine or logger, so the same events always give the same effects.
// docs/protocol.md lists the rules and states.
package pairing

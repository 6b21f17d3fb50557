// Package sim runs randomized fault-injection simulations of a small cluster.
//
// A run steps the real state machines of packages engine, transfer, pairing and cluster, and moves
// real bytes. Actors, callers, networks, NICs, gossip and clocks are simulated. A seed determines
// the deployment, the requests and the faults, so a run repeats exactly on every machine.
//
// A run has two phases. In the first, random requests meet injected faults. In the heal phase
// everything must end, all resources must be free again, and new requests must complete. An oracle
// checks the rules of docs/testing.md throughout.
//
// The engines of a run are of one of two kinds. For a pooled engine, the node allocates the pages.
// A naming engine allocates its own pages and names them in its calls to the node.
//
// Time is virtual: all events of a run are entries of one queue, on one goroutine.
package sim

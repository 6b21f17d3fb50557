package cluster

import (
	"crypto/sha256"
	"encoding/binary"
	"sync/atomic"
)

// liveSet mirrors the nodes that memberlist considers alive, including this node and nodes that are not
// members.
type liveSet struct {
	self   string              // this node's gossip name
	nodes  map[string]liveNode // by gossip name
	others map[string]int      // the number of other nodes at each gossip address

	// digest is the sum of the nodes' hashes. It may be read without a lock.
	digest atomic.Uint64
}

type liveNode struct {
	address string
	meta    []byte
	hash    uint64 // of the metadata, which includes name, incarnation and engines
}

func newLiveSet(self string) *liveSet {
	return &liveSet{self: self, nodes: map[string]liveNode{}, others: map[string]int{}}
}

// put adds or updates a node.
func (s *liveSet) put(name, address string, meta []byte) {
	s.remove(name)
	sum := sha256.Sum256(meta)
	n := liveNode{address, meta, binary.BigEndian.Uint64(sum[:])}
	s.nodes[name] = n
	s.digest.Add(n.hash)
	if name != s.self {
		s.others[address]++
	}
}

func (s *liveSet) remove(name string) {
	n, ok := s.nodes[name]
	if !ok {
		return
	}
	delete(s.nodes, name)
	s.digest.Add(-n.hash)
	if name == s.self {
		return
	}
	s.others[n.address]--
	if s.others[n.address] == 0 {
		delete(s.others, n.address)
	}
}

// pick returns another node, chosen by the random order of map iteration.
func (s *liveSet) pick() (name, address string, ok bool) {
	for name, n := range s.nodes {
		if name != s.self {
			return name, n.address, true
		}
	}
	return "", "", false
}

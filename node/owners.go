package node

import (
	"maps"
	"sync"

	decide "kvferry/internal/engine"
)

// claims lists the memory of the engines that this process has attached, with their nodes. A node
// detects overlapping memory only among its own engines. This list detects it between different nodes
// in one process.
var claims = struct {
	sync.Mutex
	by map[*decide.Memory]*Node
}{by: map[*decide.Memory]*Node{}}

// claim reserves memory for this node, unless another node has some of it.
func (n *Node) claim(m *decide.Memory) error {
	claims.Lock()
	defer claims.Unlock()
	for other, owner := range claims.by {
		if err := m.Conflict(other); err != nil && owner != n {
			return err
		}
	}
	claims.by[m] = n
	return nil
}

func unclaim(m *decide.Memory) {
	claims.Lock()
	defer claims.Unlock()
	delete(claims.by, m)
}

// releaseClaims ends all claims of a node whose providers are closed.
func (n *Node) releaseClaims() {
	claims.Lock()
	defer claims.Unlock()
	maps.DeleteFunc(claims.by, func(_ *decide.Memory, owner *Node) bool { return owner == n })
}

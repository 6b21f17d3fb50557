package status

import "time"

// Rails describes the RDMA ports at both ends of a link. An idle link has those of its last connection.
type Rails struct {
	Seen   time.Time `json:"seen"`
	Local  Ports     `json:"local"`  // of Link.Node
	Remote Ports     `json:"remote"` // of Link.Peer
	Far    []FarPort `json:"far,omitempty"`
}

// Ports sorts the ports of one node by whether they reach the other node. Each is named DEVICE:PORT.
type Ports struct {
	Node    string       `json:"node"`
	Working []string     `json:"working"` // a packet has crossed between them and the other node
	Trying  []string     `json:"trying,omitempty"`
	Failed  []FailedPort `json:"failed,omitempty"`

	// Switchless lists the PCI addresses of the node's GPUs that share no PCIe switch with a port, and whose engines name none.
	// Only that node knows them.
	Switchless []string `json:"switchless_gpus,omitempty"`
}

// SwitchAdvice says what to do about GPUs that share no switch with a card.
const SwitchAdvice = "if the host hides its switches, as VMs do, name each GPU's NIC in SGLang's --disaggregation-ib-device or vLLM's VLLM_GPU_NIC_PCIE_MAPPING"

// FailedPort is a port that does not reach the other node.
type FailedPort struct {
	Port string `json:"port"`
	Why  string `json:"why"`
}

// FarPort counts the bytes of a GPU that a port has carried although another port is nearer to the GPU. The
// count begins with each connection.
type FarPort struct {
	Node  string    `json:"node"` // that has the port and the GPU
	Port  string    `json:"port"`
	GPU   string    `json:"gpu,omitempty"` // its PCI address, which only its own node knows
	Bytes uint64    `json:"bytes"`
	Last  time.Time `json:"last"`
}

// Count returns the number of working rails, and of those that the two nodes could have. A rail needs a port
// at each end.
func (r *Rails) Count() Count {
	return Count{Have: min(len(r.Local.Working), len(r.Remote.Working)), Want: min(r.Local.all(), r.Remote.all())}
}

func (p Ports) all() int { return len(p.Working) + len(p.Trying) + len(p.Failed) }

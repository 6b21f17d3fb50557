package node

import (
	"kvferry/actors"
	"kvferry/cluster"
	"kvferry/kv"
	"kvferry/kv/kvfile"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// The description of a cache.
type (
	// Model describes what a model caches: an ID, a Revision and Components. See [LookupModel].
	Model = kv.Model
	// Component is one kind of cached tensor, such as the keys.
	Component = kv.Component
	// Fact is a setting of a Model that must be equal on both sides.
	Fact = kv.Fact
	// Deployment describes how a Model is served: the sizes TP, PP, DP and CP, and PageTokens.
	// See [ReadDeployment].
	Deployment = kv.Deployment
	// Layout gives the position of every tensor of an instance. See [NewLayout].
	Layout = kv.Instance
	// Rank is an engine's position in its instance: DP, PP, CP and TP, each counted from 0.
	Rank = kv.Rank
	// Placement lists a request's pages (Tables) and its state Slot. See [Place].
	Placement = kv.Placement
	// PoolTable is the PageTable for the components with one sliding Window; 0 means no window.
	PoolTable = kv.PoolTable
	// PageTable lists Pages in the order of their tokens, starting at token First.
	PageTable = kv.PageTable
	// Row identifies the bytes of one Component, Layer and Head. For most components, its field Row
	// is the token.
	Row = kv.Row
)

// The values of a Component's Kind.
const (
	Paged = kv.Paged // rows for each token
	Slot  = kv.Slot  // state for each request
)

// The values of a Component's DType.
const (
	BF16    = kv.BF16
	F16     = kv.F16
	F32     = kv.F32
	FP8E4M3 = kv.FP8E4M3
	FP8E5M2 = kv.FP8E5M2
	INT8    = kv.INT8
	UINT8   = kv.UINT8

	FP8E4M3FNUZ = kv.FP8E4M3FNUZ
)

// Memory and its location.
type (
	// Memory is a region of host or device memory. See [NewMemory] and [NewDeviceMemory].
	Memory = rdma.Memory
	// DMABuf describes exported device memory, such as a GPU's.
	DMABuf = rdma.DMABuf
	// Near selects RDMA devices by name (Devices), PCI address or NUMA node.
	Near = rdma.Near
)

// Settings. Their zero values select the defaults.
type (
	// EngineLimits bounds the rooms and queues of an engine: Rooms, Waiting, UnopenedRooms, UnannouncedShare,
	// StalledShare, StallAfter, SilenceTimeout, Records, RecordsKeep and Wait.
	// "go doc kvferry/engine.Limits" explains them.
	EngineLimits = actors.EngineLimits
	// RoomLimits holds the timeouts of rooms.
	RoomLimits = transfer.Limits
	// LinkLimits holds the timeouts of links between nodes.
	LinkLimits = pairing.Limits
	// GossipTiming holds the intervals and timeouts of gossip.
	GossipTiming = cluster.Timing
	// VerbsConfig configures RDMA.
	VerbsConfig = verbs.Config
	// VerbsDevice selects one RDMA device in a VerbsConfig.
	VerbsDevice = verbs.Pick
	// Checksum is "off", "sampled" or "full".
	Checksum = tcp.Checksum
)

// What nodes and engines report.
type (
	// ID identifies one start of a node: its Name and Incarnation.
	ID = messages.Node
	// EngineID identifies one attachment of an engine: its Instance, Rank and Incarnation.
	EngineID = messages.Engine
	// Member is a node of the cluster.
	Member = cluster.Member
	// PairStatus reports whether two instances are paired, or why not.
	PairStatus = pairing.PairStatus
	// PathStatus is an element of [PairStatus].Paths.
	PathStatus = pairing.PathStatus
	// EngineStatus describes a known engine.
	EngineStatus = pairing.EngineStatus
	// Holding counts an engine's resources, such as PagesFree, PagesTotal and Rooms.
	Holding = actors.Holding
	// CauseKind is the protocol's code for a failure. To act on failures, use [Result.Err].
	CauseKind = messages.CauseKind
	// RefusedError explains why an engine did not open a room. It matches one of the reasons listed
	// with [ErrAborted].
	RefusedError = actors.RefusedError
)

// MetaHeader is the number of bytes that KVFerry reserves at the start of each metadata row.
const MetaHeader = actors.MetaHeader

// LookupModel returns a built-in model, such as "llama-3.1-8b". Its error lists the known names.
func LookupModel(name string) (Model, error) { return kvfile.Model(name) }

// ReadDeployment reads a deployment file in YAML or JSON. docs/kv.md describes its fields.
func ReadDeployment(path string) (*Deployment, error) { return kvfile.ReadFile(path) }

// ParseDeployment parses the contents of a deployment file.
func ParseDeployment(text []byte) (*Deployment, error) { return kvfile.Parse("deployment", text) }

// NewMemory allocates host memory for [EngineConfig.Memory]. The caller closes it.
func NewMemory(name string, bytes uint64) (*Memory, error) { return rdma.NewMemory(name, bytes) }

// NewDeviceMemory wraps device memory for [EngineConfig.Memory]. Only the verbs provider can reach it.
func NewDeviceMemory(name string, d DMABuf) (*Memory, error) { return rdma.NewDeviceMemory(name, d) }

// Place returns the placement of a request whose tokens fill the given pages in order, from token 0.
// Models with sliding windows or state also need further Tables or a Slot.
func Place(pages ...uint32) *Placement { return new(kv.AllTokens(PageTable{Pages: pages}, 0)) }

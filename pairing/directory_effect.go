package pairing

import (
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// DirectoryEffect is an action that a Directory asks its actor to carry out.
type DirectoryEffect interface{ directoryEffect() }

type (
	// SendTo submits a message to a node's Link once. The Directory does any resending.
	SendTo struct {
		Node messages.Node
		Body any // *messages.Catalog, *messages.CatalogAck, *messages.Readiness or *messages.ReadinessAck
	}

	// Attached answers Attach: the engine is on the roster of its instance.
	Attached struct{ Engine messages.Engine }

	// Refused answers an Attach that failed. Err is a *Conflict, an *Occupied or a
	// *FieldError. The Directory does not keep the description.
	Refused struct {
		Engine messages.Engine
		Err    error
	}

	// PairUp reports that two instances are paired and accept new rooms. At least one of
	// their engines is on this node. After PairWaiting, PairUp is repeated with the same
	// Pairing. So it is when another field changes.
	PairUp struct {
		Pairing  *messages.Pairing
		SameHost *paths.Nodes // the other instance's nodes that this one reaches by shared memory
		Verified bool         // the rooms of all engines on this node are verified, and no other engine rules that out
	}

	// PairWaiting reports that the rosters are unchanged, but some node of the pair is
	// unreachable or not ready. New rooms wait for PairUp or PairDown, within their own
	// time limits. Open rooms continue, and incoming grants are served.
	PairWaiting struct {
		Prefill, Decode string
		Reasons         []*messages.Reason
	}

	// PairUnfit reports that two instances cannot run any room, although both rosters are
	// complete. The instances are incompatible, this node's engines were left off a roster or have the name of another server, or a
	// provider or path is slower than required. A PairUnfit without Reasons retracts the report.
	PairUnfit struct {
		Prefill, Decode string
		Reasons         []*messages.Reason
	}

	// PathsFound reports each change of PairStatus.Paths, unless it becomes empty.
	PathsFound struct {
		Prefill, Decode string
		Paths           []PathStatus
	}

	// PairDown reports that a pairing has ended because an engine died, was detached or
	// was replaced, or because a link between its nodes was lost. A later PairUp has a new
	// Pairing. Its rosters may be the same if the lost node has returned.
	PairDown struct {
		Prefill, Decode string
		Cause           *messages.Cause
	}

	// EngineLost reports that an engine was detached or replaced, or that its node died
	// or left. A local engine that is reported lost must stop and be detached. Its
	// replacement waits until then.
	EngineLost struct {
		Engine messages.Engine
		Cause  *messages.Cause
	}

	// SilentEngines lists all engines that are silent, on any node. It replaces the previous list.
	SilentEngines struct{ Engines []messages.Engine }

	// InstanceLost reports the first lost engine of an instance, for the log and the count. See Directory.Losses.
	InstanceLost struct{ Loss Loss }

	// Seen reports each change of a prefill instance, paired or not. Members is empty if
	// the instance is gone. Without DirectoryConfig.SeeAll, it covers only instances
	// whose engines choose their own pages (see kv.FactPages).
	Seen struct {
		Instance  string
		Addresses []string // the names that requests use for the instance
		DP        int
		Members   []messages.Member // only Engine and Node are set
	}

	// OpenLink passes Open to a node's Link. The Directory emits it only after a
	// NodeListed, NodeFound or LinkRequested for that node.
	OpenLink struct {
		Node   messages.Node
		Afresh bool // see Open
	}

	// PreferProvider passes Prefer to a node's Link.
	PreferProvider struct {
		Node     messages.Node
		Provider string
	}

	// KeepProvider passes Keep to a node's Link.
	KeepProvider struct {
		Node     messages.Node
		Provider string
	}

	// ProbeNode checks whether a node responds. NodeProbed answers it.
	ProbeNode struct{ Node messages.Node }

	// FenceNode ends a generation with a node whose engine was replaced, or whose provider is
	// slower than required. LinkFenced answers it.
	FenceNode struct {
		Node       messages.Node
		Generation rdma.Generation
		Reason     string
		Kind       FenceKind
	}

	// Ignored reports rejected input from a peer, for logs and metrics.
	Ignored struct {
		From  messages.Node
		Field string
		Got   string
		Want  string
	}
)

func (SendTo) directoryEffect()         {}
func (Attached) directoryEffect()       {}
func (Refused) directoryEffect()        {}
func (PairUp) directoryEffect()         {}
func (PairWaiting) directoryEffect()    {}
func (PairUnfit) directoryEffect()      {}
func (PairDown) directoryEffect()       {}
func (EngineLost) directoryEffect()     {}
func (PathsFound) directoryEffect()     {}
func (SilentEngines) directoryEffect()  {}
func (Seen) directoryEffect()           {}
func (ProbeNode) directoryEffect()      {}
func (FenceNode) directoryEffect()      {}
func (Ignored) directoryEffect()        {}
func (OpenLink) directoryEffect()       {}
func (InstanceLost) directoryEffect()   {}
func (PreferProvider) directoryEffect() {}
func (KeepProvider) directoryEffect()   {}

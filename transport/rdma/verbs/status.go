package verbs

import "fmt"

// Status is the result of a work request, an ibv_wc_status.
type Status uint32

// Statuses that need special handling.
const (
	statusSuccess   Status = 0
	statusQueuePair Status = 2 // local queue pair operation error
	statusFlushed   Status = 5
)

// Blame classifies the cause of a failed work request.
type Blame uint8

const (
	// NoBlame means success.
	NoBlame Blame = iota
	// Flushed means that an earlier request failed. If no such failure is reported, the link
	// was lost: some kernels flush everything when a port goes down.
	Flushed
	// Mine means that the local request or memory is invalid. That is a bug, and is not
	// retried. The exception is statusQueuePair, which a lost link can also cause: see fatal.
	Mine
	// Peer means that the other side refused the request, for example because of a stale key.
	Peer
	// Path means that no answer came. Another path or a new connection may work.
	Path
)

func (b Blame) String() string {
	return [...]string{"nobody", "a request before it", "this side", "the peer", "the path"}[b]
}

var statuses = [...]struct {
	name  string
	blame Blame
}{
	{"success", NoBlame},
	{"local length error", Mine},
	{"local queue pair operation error", Mine},
	{"local EE context operation error", Mine},
	{"local protection error", Mine},
	{"flushed", Flushed},
	{"memory window bind error", Mine},
	{"bad response", Peer},
	{"local access error", Mine},
	{"remote invalid request", Peer},
	{"remote access error", Peer},
	{"remote operation error", Peer},
	{"transport retries exceeded", Path},
	{"receiver-not-ready retries exceeded", Path},
	{"local RDD violation", Mine},
	{"remote invalid read request", Peer},
	{"remote aborted", Peer},
	{"invalid EE context number", Mine},
	{"invalid EE context state", Mine},
	{"fatal error", Path},
	{"response timeout", Path},
	{"general error", Path},
	{"tag matching error", Mine},
	{"tag matching rendezvous incomplete", Mine},
}

func (s Status) String() string {
	if int(s) >= len(statuses) {
		return fmt.Sprintf("status %d", uint32(s))
	}
	return statuses[s].name
}

// Blame classifies the status. Unknown statuses count as Path, which leads to a new connection.
func (s Status) Blame() Blame {
	if int(s) >= len(statuses) {
		return Path
	}
	return statuses[s].blame
}

// fatal reports whether other stripes would fail in the same way. statusQueuePair is exempt,
// because soft-RoCE also reports it when a link goes down. If a bug caused it, the other
// stripes soon fail too.
func (s Status) fatal() bool {
	b := s.Blame()
	return (b == Mine || b == Peer) && s != statusQueuePair
}

// completion is a finished work request. Imm and HasImm are valid only on success.
type completion struct {
	ID     uint64
	Status Status
	Vendor uint32
	Imm    uint32
	HasImm bool // the peer's WRITE_WITH_IMM consumed this receive
}

// arrival reports whether the completion announces a chunk from the peer.
func (c *completion) arrival() bool {
	return c.ID == receiveID && c.Status == statusSuccess && c.HasImm
}

// advice returns a troubleshooting hint to append to an error.
func (s Status) advice() string {
	if s == statusQueuePair {
		return ": is the link of this port up? If so, this is a bug in this program, or the memory was unmapped"
	}
	switch s.Blame() {
	case Path:
		return ": is the peer alive, is its address reachable from this port, is the traffic class lossless?"
	case Peer:
		return ": its memory or its queue pair differs from what it announced; the next connection exchanges both again"
	case Mine:
		return ": this is a bug in this program, or the memory was unmapped"
	case Flushed:
		return ", whose error was never reported: the link was lost"
	}
	return ""
}

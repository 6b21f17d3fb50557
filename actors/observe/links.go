package observe

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"kvferry/actors/observe/status"
	"kvferry/messages"
	"kvferry/messages/codes"
)

// HoldLink asks a peer actor to bring its link up, and to keep it up until a ReleaseLink with the same ID. It
// may be repeated. Reply gets the link's current state; it runs in that actor and must not block.
type HoldLink struct {
	ID    uint64
	Reply func(status.Link)
}

// ReleaseLink ends a HoldLink.
type ReleaseLink struct{ ID uint64 }

// links holds the latest report of each peer actor.
type links struct {
	mu sync.Mutex
	to map[messages.Node]status.Link

	unstarted string // see SetUnstarted
}

// SetUnstarted records why the provider for the host's cards has not started. Links over TCP then say so.
func (r *Recorder) SetUnstarted(provider, why string) {
	if r == nil {
		return
	}
	r.links.mu.Lock()
	defer r.links.mu.Unlock()
	why, _, _ = strings.Cut(why, "\n") // further lines repeat it for other cards
	r.links.unstarted = "not " + provider + ": at " + r.node + ", " + strings.TrimPrefix(why, provider+": ")
}

// withReason returns a link that also says why efa has not started.
func withReason(link status.Link, why string) status.Link {
	if link.WhyCode != codes.FirstChoice {
		why = link.Why + "; " + why
	}
	link.Why, link.WhyCode = why, codes.NoEFAHere
	return link
}

// SetLink records the state of the link to a node. The link keeps its rails until it goes down or changes
// its provider, so that an idle link shows those of its last connection.
func (r *Recorder) SetLink(peer messages.Node, link status.Link) {
	if r == nil {
		return
	}
	r.links.mu.Lock()
	defer r.links.mu.Unlock()
	if r.links.to == nil {
		r.links.to = map[messages.Node]status.Link{}
	}
	link.Node, link.Peer = r.node, peer.Name
	if link.Provider == "tcp" && r.links.unstarted != "" {
		link = withReason(link, r.links.unstarted)
	}
	if old := r.links.to[peer]; link.State != "down" && link.Provider == old.Provider {
		link.Rails = old.Rails
	}
	r.links.to[peer] = link
	r.Touch()
}

// UpdateRails replaces the rails of each link for which current returns any.
func (r *Recorder) UpdateRails(current func(peer messages.Node) *status.Rails) {
	r.links.mu.Lock()
	defer r.links.mu.Unlock()
	for peer, link := range r.links.to {
		link.Rails = current(peer)
		if link.Rails != nil {
			r.links.to[peer] = link
		}
	}
}

// RemoveLink forgets the link to a node.
func (r *Recorder) RemoveLink(peer messages.Node) {
	if r == nil {
		return
	}
	r.links.mu.Lock()
	defer r.links.mu.Unlock()
	delete(r.links.to, peer)
	r.Touch()
}

// Links returns the link to the newest incarnation of each node, sorted by name.
func (r *Recorder) Links() []status.Link {
	r.links.mu.Lock()
	defer r.links.mu.Unlock()
	all := []status.Link{}
	peers := slices.SortedFunc(maps.Keys(r.links.to), messages.Node.Compare)
	for i, peer := range peers {
		if i+1 == len(peers) || peers[i+1].Name != peer.Name {
			all = append(all, r.links.to[peer])
		}
	}
	return all
}

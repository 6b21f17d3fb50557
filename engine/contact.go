package engine

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
)

// A request may name a prefill server that this node has never heard of. If it has a contact address, the
// node joins there, and the request waits for the pair to form. A router has just used that server, so a
// pair that does not form within meetWait will not form, and the request fails long before its limit.

// Contacts joins the nodes that requests name. No method blocks.
type Contacts interface {
	// Meet starts a contact unless one is recent. It returns why the contact has failed or is not made, or nil.
	Meet(address string) error
	// Met reports whether a node has lately answered at an address.
	Met(address string) bool
	// Unmet reports a request that has waited for meetWait, and that other instances may still turn out to have.
	// It also reports a request that fails for want of a lookup.
	Unmet(address string, why error)
	// Alone reports a request without a contact address that has waited for meetWait, while no prefill instance is known.
	Alone()
}

var (
	// ErrNoAnswer matches the error of a contact that was made, and has failed.
	ErrNoAnswer = errors.New("no node of this cluster answers there")
	// ErrRefused also matches if the host has said that nothing listens at the port.
	ErrRefused = errors.New("the port refuses connections")
	// ErrHeldBack matches the error of a contact that waits for the node's own rate limit. It says nothing about the server.
	ErrHeldBack = errors.New("the contact is held back")
	// ErrLookupRuns matches the error of a contact that waits for a slow resolver. The contact may still succeed.
	ErrLookupRuns = errors.New("the lookup of the name still runs")
	// ErrLookupFailed matches the error of a contact whose name the resolver has not found. It says nothing about the server.
	ErrLookupFailed = errors.New("the lookup of the name has failed")
)

// unknown reports whether no known instance has the name or the address that a request gives.
func (all instances) unknown(from Prefill) bool {
	if from.Instance != "" {
		return all[from.Instance] == nil
	}
	return len(all.at(from.Address)) == 0
}

// contact joins a request's server if it is unknown. It returns why that fails, or nil.
func (m *Machine) contact(from Prefill) error {
	if m.prefill || from.Contact == "" || m.config.Naming.Contacts == nil || !m.prefills.unknown(from) {
		return nil
	}
	return m.config.Naming.Contacts.Meet(from.Contact)
}

// meeting reports whether a contact or a mended link may still reveal the instance of a request.
func (m *Machine) meeting(q *request) bool {
	return m.now.Before(q.meetBy) && (!q.contactFailed() || m.cutOff(q.from)) && m.prefills.unknown(q.from)
}

// beginMeeting starts the wait of a request, unless the instance that it names is paired. Without a contact address, a
// request waits for its whole limit, unless that instance has been lost.
func (m *Machine) beginMeeting(q *request) {
	if (q.from.Contact != "" || m.parted[m.meant(q.from)] != nil) && m.Pairs[m.prefills.named(q.from)] == nil {
		q.meetBy, q.unmet = m.now.Add(meetWait), m.contact(q.from)
	}
}

// meets reports whether a request waits for a pair to form.
func (q *request) meets() bool { return !q.meetBy.IsZero() && q.unpaired() }

// contactFailed reports whether the contact for a request has failed, or is forbidden.
func (q *request) contactFailed() bool { return isFailure(q.unmet) }

// isFailure reports whether an error of Meet is a result, and not the reason for a wait.
func isFailure(err error) bool {
	return err != nil && !errors.Is(err, ErrHeldBack) && !errors.Is(err, ErrLookupRuns)
}

// pollContact updates why the node has not joined a request's server. A failure counts while the next dial waits or runs.
func (m *Machine) pollContact(q *request) {
	if !q.meets() {
		return
	}
	err := m.contact(q.from)
	if isFailure(err) || !q.contactFailed() || !m.prefills.unknown(q.from) || m.config.Naming.Contacts.Met(q.from.Contact) {
		q.unmet = err
	}
	if errors.Is(q.unmet, ErrHeldBack) && m.now.Sub(q.since) < heldBackMost {
		q.meetBy = m.now.Add(meetWait)
	}
	if m.meant(q.from) == "" && !errors.Is(q.unmet, ErrRefused) {
		m.outwaitPause(q)
	}
}

// outwaitPause restarts the wait of a request with a new address while a paired instance is unreachable. The address may be that
// instance's, and then the contact fails only because the network pauses. Requests name the node of an instance's first rank.
func (m *Machine) outwaitPause(q *request) {
	for _, name := range slices.Sorted(maps.Keys(m.Pairs)) {
		m.use(m.Pairs[name].PrefillEngine[0].Node) // an idle link shows no pause
		asked := q.unanswered[name]
		deaf := !asked.IsZero() && m.now.Sub(asked) >= deafAfter
		if m.unreachable(name) || deaf {
			q.meetBy = m.now.Add(meetWait)
		}
	}
}

// noteAsked notes an inquiry for outwaitPause. If only the way to an instance pauses, its link still looks alive from here.
func (q *request) noteAsked(instance string, now time.Time) {
	if !q.meets() || !q.unanswered[instance].IsZero() {
		return
	}
	if q.unanswered == nil {
		q.unanswered = map[string]time.Time{}
	}
	q.unanswered[instance] = now
}

// endMeeting lets a request go on after meetWait, because a paired instance may have it under another address.
func (m *Machine) endMeeting(q *request) {
	if q.meets() && !m.now.Before(q.meetBy) {
		q.meetBy = time.Time{}
		if q.unmet != nil {
			m.config.Naming.Contacts.Unmet(q.from.Contact, q.unmet)
		}
	}
}

// warnOfLookup reports a request that fails for want of a lookup. Its cause reaches the client, so only the log has the resolver's error.
func (m *Machine) warnOfLookup(q *request) {
	lacksLookup := errors.Is(q.unmet, ErrLookupRuns) || errors.Is(q.unmet, ErrLookupFailed)
	if lacksLookup && m.notMet(q) != nil {
		m.config.Naming.Contacts.Unmet(q.from.Contact, q.unmet)
	}
}

// warnIfAlone reports a request that may wait for its whole limit, because nothing leads the node to a prefill server.
func (m *Machine) warnIfAlone(q *request) {
	canWarn := m.naming() && m.config.Naming.Contacts != nil
	lacksContact := !q.expected && q.from.Contact == "" && m.now.Sub(q.since) >= meetWait
	knowsNone := len(m.prefills)+len(m.Pairs)+len(m.Unfit) == 0
	if !m.prefill && canWarn && lacksContact && knowsNone {
		m.config.Naming.Contacts.Alone()
	}
}

// notMet returns why the pair for a request will not form, or nil.
func (m *Machine) notMet(q *request) *messages.Cause {
	if !q.meets() {
		return nil
	}
	candidates, late := m.candidates(q.from), !m.now.Before(q.meetBy)
	cutOff := m.cutOff(q.from) && !errors.Is(q.unmet, ErrRefused)
	if cutOff { // its node may well answer the contact, because gossip passes
		candidates = []string{m.aliased(q.from)}
	}
	alone := !slices.ContainsFunc(candidates, func(c string) bool { return m.Pairs[c] != nil })
	// A request that names its instance can do without the cache. For any other, the nodes may yet meet through their seeds.
	// An address that may not be dialed can be another name of a paired instance.
	last := m.aliased(q.from)
	noSuccessor := q.outdated && q.contactFailed() && !m.hasNewer(m.served[q.from.Address])
	hopeless := alone && (late || q.contactFailed() && q.from.Instance != "" || noSuccessor) || late && errors.Is(q.unmet, ErrNoAnswer) && m.Pairs[last] == nil
	// The paired instances get a moment to say that they have the request all the same.
	refused := (errors.Is(q.unmet, ErrRefused) || noSuccessor) && (alone || m.now.Sub(q.since) >= routerSkew)
	notSucceeded := q.outdated && late
	switch {
	case last != "" && m.prefills[last] == nil && !cutOff && q.from.Contact != "" && (hopeless || refused || notSucceeded):
		return m.cause(messages.CauseKind_CAUSE_PEER_LOST, "prefill instance %s is gone, and is not back at %s", last, q.from.Contact)
	case !hopeless:
		return nil
	}
	if name := m.meant(q.from); m.parted[name] != nil {
		ended := m.parted[name]
		cause := m.cause(ended.Kind, "the pair with prefill instance %s has ended, and has not formed again: %s", name, ended.Text)
		cause.Code = ended.Code
		return cmp.Or(m.allUnfit(candidates), cause)
	}
	why := WithRemedy(fmt.Sprintf("no pair has formed within %v", meetWait), m.config.Remedy)
	if q.unmet != nil {
		why = q.unmet.Error()
	}
	server := "the prefill server"
	if q.from.Instance != "" {
		server = "prefill instance " + q.from.Instance
	}
	return cmp.Or(m.allUnfit(candidates), m.cause(messages.CauseKind_CAUSE_NOT_PAIRED, "decode is not paired with %s at %s: %s", server, q.from.Contact, why))
}

// cutOff reports whether the link was given up to the instance that was last behind a request's name or address.
func (m *Machine) cutOff(from Prefill) bool {
	return m.parted[m.aliased(from)].GetCode() == codes.Outage && !m.mayHaveMoved(from)
}

// mayHaveMoved reports whether a request's address is an alias that a newer instance may have taken over. Only a request
// shows which address leads to that instance, and the first one may be late.
func (m *Machine) mayHaveMoved(from Prefill) bool {
	last := m.served[cmp.Or(from.Instance, from.Address)]
	return last.alias && m.hasNewer(last)
}

// hasNewer reports whether an instance has appeared since a sighting, may fit, and has had no request yet.
func (m *Machine) hasNewer(last sighting) bool {
	for name := range m.prefills {
		newer := name != last.instance && m.served[name].at.After(last.at)
		if newer && m.foundAt[name] == "" && m.Unfit[name] == nil {
			return true
		}
	}
	return false
}

// sighting says which prefill instance was last behind a name or an address, and when.
type sighting struct {
	instance string
	at       time.Time
	alias    bool // the instance does not list the address
}

func (m *Machine) noteServed(key string, s sighting) {
	if len(m.served) >= servedMost {
		clear(m.served)
	}
	m.served[key] = s
}

// noteAlias notes the instance that has a request whose address no instance lists, such as a DNS name. If two running instances have
// had requests with that address, it says nothing about either.
func (m *Machine) noteAlias(from Prefill, instance string) {
	if from.Instance != "" || from.Address == "" || !m.prefills.unknown(from) {
		return
	}
	last, noted := m.served[from.Address]
	if noted && last.instance != instance && (last.instance == "" || m.prefills[last.instance] != nil) {
		instance = ""
	}
	m.noteServed(from.Address, sighting{instance: instance, at: m.now, alias: true})
}

// aliased returns the instance that was last behind a name or address that no instance lists now, or "".
func (m *Machine) aliased(from Prefill) string {
	if !m.prefills.unknown(from) {
		return ""
	}
	return m.served[cmp.Or(from.Instance, from.Address)].instance
}

// Some routers ask a server for its name only once, and keep that name after the server has restarted under another. So the name
// of a lost instance is an alias, which its successor takes over. A request finds the successor by asking which instance has its room.

// isOutdated reports whether a request names a lost instance, and has an address at which a successor may run.
func (m *Machine) isOutdated(from Prefill) bool {
	_, wasKnown := m.served[from.Instance]
	return from.Instance != "" && wasKnown && m.prefills[from.Instance] == nil && from.Contact != ""
}

// orSuccessor turns an outdated name into an address that no instance lists. It leaves any other Prefill as it is.
func (m *Machine) orSuccessor(from Prefill) Prefill {
	if m.isOutdated(from) {
		from.Instance, from.Address = "", from.Instance
	}
	return from
}

// restoreName lets a request name its instance again, if that instance is back.
func (m *Machine) restoreName(q *request) {
	if q.outdated && m.prefills[q.from.Address] != nil {
		q.from.Instance, q.from.Address = q.from.Address, ""
		q.byName, q.outdated = true, false
	}
}

// A second server with the name of a known instance, its namesake, would never be contacted. So if a request gives a new
// address for an instance that does not have it, the node joins there. The registry then tells that server.

// mayBeNamesake reports whether a request gives an address at which its instance has not been found.
func (m *Machine) mayBeNamesake(q *request) bool {
	return q.byName && q.from.Contact != "" && m.foundAt[q.from.Instance] != q.from.Contact
}

func (m *Machine) contactNamesake(q *request) {
	if m.mayBeNamesake(q) && m.config.Naming.Contacts != nil {
		_ = m.config.Naming.Contacts.Meet(q.from.Contact)
	}
}

// orNamesake returns why an instance does not have a request: because of a namesake, or for the usual reason.
func (m *Machine) orNamesake(q *request, usual string) string {
	switch at := m.foundAt[q.from.Instance]; {
	case !m.mayBeNamesake(q):
		return usual
	case at == "":
		return usual + ", or two servers have one engine_id"
	default:
		return fmt.Sprintf("two servers have one engine_id, at %s and at %s, and each needs its own", at, q.from.Contact)
	}
}

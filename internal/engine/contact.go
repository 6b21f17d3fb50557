package engine

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
)

// A request may name a prefill server that this node has never heard of. If it has a contact address, the
// node joins there, and the request waits for the pair to form. A router has just used that server, so a
// pair that does not form within meetWait will not form, and the request fails long before its limit.

// Contacts joins the nodes that requests name. Neither method blocks.
type Contacts interface {
	// Meet starts a contact unless one is recent. It returns why the contact has failed or is not made, or nil.
	Meet(address string) error
	// Unmet reports a request that has waited for meetWait, and that other instances may still turn out to have.
	Unmet(address string, why error)
}

// ErrNoAnswer matches the error of a contact that was made, and has failed.
var ErrNoAnswer = errors.New("no node of this cluster answers there")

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

// meeting reports whether a contact may still reveal the instance of a request.
func (m *Machine) meeting(q *request) bool {
	return m.now.Before(q.meetBy) && q.unmet == nil && m.prefills.unknown(q.from)
}

// beginMeeting starts the wait of a new request, unless the instance that it names is paired.
func (m *Machine) beginMeeting(q *request) {
	if q.from.Contact != "" && m.Pairs[m.prefills.named(q.from)] == nil {
		q.meetBy, q.unmet = m.now.Add(meetWait), m.contact(q.from)
		m.wakeFrom(m.now)
	}
}

// endMeetings follows the requests that wait for a pair to form.
func (m *Machine) endMeetings() {
	var waiting []*request
	for _, q := range m.requests {
		if !q.meetBy.IsZero() && !q.ended && (q.room == nil || q.room.Pairing == nil) {
			waiting = append(waiting, q)
		}
	}
	slices.SortFunc(waiting, func(a, b *request) int { return compareIDs(a.id, b.id) })
	for _, q := range waiting {
		if err := m.contact(q.from); err != nil || !m.prefills.unknown(q.from) { // a failure counts while the next dial runs
			q.unmet = err
		}
		late, alone := !m.now.Before(q.meetBy), !slices.ContainsFunc(m.candidates(q.from), func(c string) bool { return m.Pairs[c] != nil })
		switch {
		// A request that names its instance can do without the cache. For any other, the nodes may yet meet through their seeds.
		// An address that may not be dialed can be another name of a paired instance.
		case alone && (late || q.unmet != nil && q.from.Instance != ""), late && errors.Is(q.unmet, ErrNoAnswer):
			q.meetBy = time.Time{}
			m.dequeue(q)
			m.abort(q, m.notMet(q))
		case !late:
			m.wakeFrom(earliest(q.meetBy, m.now.Add(inquiryEvery)))
		case q.unmet != nil:
			m.config.Naming.Contacts.Unmet(q.from.Contact, q.unmet)
			fallthrough
		default:
			q.meetBy = time.Time{}
		}
	}
}

// notMet returns the cause for a request whose server has not been met.
func (m *Machine) notMet(q *request) *messages.Cause {
	if unfit := m.allUnfit(m.candidates(q.from)); unfit != nil {
		return unfit
	}
	why := fmt.Sprintf("no pair has formed within %v", meetWait)
	if q.unmet != nil {
		why = q.unmet.Error()
	}
	server := "the prefill server"
	if q.from.Instance != "" {
		server = "prefill instance " + q.from.Instance
	}
	if q.from.Contact != "" {
		server += " at " + q.from.Contact
	}
	return m.cause(messages.CauseKind_CAUSE_NOT_PAIRED, "decode is not paired with %s: %s", server, why)
}

// Package succession decides whether a lost server has been replaced. Servers may get a new name at every start, so a new
// name alone proves nothing: it may be a healthy server that has restarted.
//
// A server that goes leaves a vacancy, and a new server of its kind fills one. It fills that of a server that stopped in
// order, if there is one, and otherwise that of the oldest lost one. A server that returns under its name fills only its own.
package succession

import (
	"slices"
	"time"
)

// handover is how long before a loss, or after the start of a new server, a stop counts as part of a restart. A rolling
// update stops the old server when the new one has warmed up. A longer time would take more scale-downs for restarts.
const handover = 4 * time.Minute

// Kind says which servers can replace each other. What is unknown fits everything.
type Kind struct {
	Role     string // empty if unknown
	Model    string
	AnyModel bool // the model is unknown
}

func (k Kind) fits(o Kind) bool {
	return (k.Role == o.Role || k.Role == "" || o.Role == "") && (k.Model == o.Model || k.AnyModel || o.AnyModel)
}

// Ledger follows the servers that one node knows, by name. It is not safe for concurrent use, and time must not decrease.
type Ledger struct {
	keep      time.Duration
	most      int
	running   map[string]*server
	vacancies []*vacancy // oldest first
	named     map[string]*vacancy
	turn      uint64 // orders events that have the same time
}

type server struct {
	kind  Kind
	since time.Time
	turn  uint64 // zero if it has returned under its name
	fills *vacancy
}

type vacancy struct {
	name string
	kind Kind
	lost bool
	at   time.Time
	turn uint64
	heir *server
	need Need // zero unless another node has told the loss
}

// New returns an empty Ledger. It remembers at most so many vacancies, each for the time keep.
func New(keep time.Duration, most int) *Ledger {
	return &Ledger{keep: keep, most: most, running: map[string]*server{}, named: map[string]*vacancy{}}
}

// Replaced reports whether a server has gone, and another has taken its place.
func (l *Ledger) Replaced(name string) bool {
	v := l.named[name]
	return v != nil && v.heir != nil
}

// Run notes that a server runs. It may be repeated, also with a kind that is better known.
func (l *Ledger) Run(now time.Time, name string, kind Kind) {
	l.advance(now)
	defer l.fillAdopted()
	switch s, v := l.running[name], l.named[name]; {
	case v != nil:
		l.running[name] = &server{kind: kind}
		l.cancel(v)
	case s == nil:
		l.running[name] = &server{kind: kind, since: now, turn: l.turn}
		l.assign(l.running[name])
	case s.kind != kind && (s.kind.AnyModel || !kind.AnyModel):
		if s.kind = kind; s.fills != nil && !s.fills.kind.fits(kind) {
			s.fills.heir = nil
			l.assign(s)
		}
	}
}

// Stop notes that a server has gone without being lost. It ignores a server that does not run.
func (l *Ledger) Stop(now time.Time, name string) {
	s := l.running[name]
	if s == nil {
		return
	}
	l.advance(now)
	v := l.vacate(now, name, s.kind, false)
	if heir := l.startedFor(now, s); heir != nil {
		if heir.fills != nil {
			heir.fills.heir = nil // it was no successor of the lost server after all
		}
		v.heir, heir.fills = heir, v
	}
}

// Lose notes that a server is lost. If it is repeated, the vacancy lasts longer.
func (l *Ledger) Lose(now time.Time, name string, kind Kind) {
	l.advance(now)
	if v := l.named[name]; v != nil && v.lost {
		v.at = now
		return
	} else if v != nil {
		l.cancel(v)
	}
	l.vacate(now, name, kind, true)
}

// Forget removes the vacancy of a lost server.
func (l *Ledger) Forget(name string) {
	if v := l.named[name]; v != nil && v.lost {
		l.cancel(v)
	}
}

// advance begins an event, and forgets the vacancies that are too old.
func (l *Ledger) advance(now time.Time) {
	l.turn++
	l.forget(func(v *vacancy) bool { return now.Sub(v.at) >= l.keep })
}

func (l *Ledger) forget(ends func(*vacancy) bool) {
	l.vacancies = slices.DeleteFunc(l.vacancies, func(v *vacancy) bool {
		if !ends(v) {
			return false
		}
		delete(l.named, v.name)
		return true
	})
}

// vacate adds a vacancy. If there are too many, stops are forgotten before losses.
func (l *Ledger) vacate(now time.Time, name string, kind Kind, lost bool) *vacancy {
	v := &vacancy{name: name, kind: kind, lost: lost, at: now, turn: l.turn}
	delete(l.running, name)
	l.named[name] = v
	if l.vacancies = append(l.vacancies, v); len(l.vacancies) > l.most {
		first := l.vacancies[max(0, slices.IndexFunc(l.vacancies, func(o *vacancy) bool { return !o.lost }))]
		l.forget(func(o *vacancy) bool { return o == first })
	}
	return v
}

// cancel removes a vacancy. Its heir is free to fill another.
func (l *Ledger) cancel(v *vacancy) {
	l.forget(func(o *vacancy) bool { return o == v })
	if v.heir != nil {
		l.assign(v.heir)
	}
}

// assign gives a new server the vacancy that it fills, if any.
func (l *Ledger) assign(s *server) {
	var stopped, lost *vacancy // the latest and the oldest
	for _, v := range l.vacancies {
		switch {
		case v.heir != nil || !v.kind.fits(s.kind) || v.turn > s.turn || v.need != Need{}:
		case !v.lost:
			stopped = v
		case lost == nil:
			lost = v
		}
	}
	if s.fills = lost; stopped != nil && (lost == nil || lost.at.Sub(stopped.at) < handover) {
		s.fills = stopped
	}
	if s.fills != nil {
		s.fills.heir = s
	}
}

// startedFor returns the server that was started ahead of one that stops now, as in a rolling update, or nil.
func (l *Ledger) startedFor(now time.Time, old *server) *server {
	latest := old
	for _, s := range l.running {
		if s.turn > latest.turn && s.kind.fits(old.kind) && (s.fills == nil || s.fills.lost) {
			latest = s
		}
	}
	// A server that already ran at a loss is one of the number that must be reached again.
	counted := func(v *vacancy) bool { return v.lost && v.turn > latest.turn && v.kind.fits(old.kind) }
	if latest == old || now.Sub(latest.since) >= handover || slices.ContainsFunc(l.vacancies, counted) {
		return nil
	}
	return latest
}

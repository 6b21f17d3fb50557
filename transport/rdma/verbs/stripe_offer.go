package verbs

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// want is a stripe that the dialer tries to keep connected.
type want struct {
	pair
	stripe  *stripe // nil while lost or refused
	offered bool    // an offer awaits its answer
	due     time.Time
	pause   time.Duration
	settled time.Time // when the stripe was connected
}

// offer creates the local end of wanted[i] and offers it to the peer.
func (s *session) offer(i int) {
	p := s.provider
	p.mu.Lock()
	s.last++
	number, x := s.last, &s.wanted[i]
	p.mu.Unlock()
	st, err := s.newStripe(number, p.cards[x.from], x.to)
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.EndedLocked() {
		if err == nil {
			st.discardLocked(s.Why)
		}
		return
	}
	if err != nil {
		s.refusedLocked(x, err)
		return
	}
	st.want, st.offered = x, time.Now()
	s.offers[number] = st
	s.sendLocked(&control.Frame{Body: &control.Frame_Offer{Offer: &control.Offer{
		Stripe: number, From: uint32(x.from), To: uint32(x.to), QueuePair: st.describe(),
	}}})
}

// refusedLocked handles a failed offer and schedules the next attempt.
func (s *session) refusedLocked(x *want, err error) {
	s.pending--
	if s.refusal == nil {
		s.refusal = err
	}
	s.provider.config.Log(Warn, fmt.Sprintf("session with %s: cannot connect a stripe from %s to the peer's rail %d: %v", s.ID.Peer, s.provider.cards[x.from].name(), x.to, err))
	x.backOffLocked(time.Now())
	s.offeredLocked()
	s.failIfNoStripeLocked(err)
}

// offeredLocked ends the handshake once all offers are resolved. The session comes up if it has
// a stripe.
func (s *session) offeredLocked() {
	if s.pending > 0 || s.State != provider.Connecting {
		return
	}
	if !slices.ContainsFunc(s.stripes, func(st *stripe) bool { return st.live }) {
		why := s.refusal
		for _, st := range s.stripes {
			why = errors.Join(why, st.why)
		}
		s.FailLocked(fmt.Errorf("%w: %w", errAllFailed, why))
		return
	}
	s.sendLocked(&control.Frame{Body: &control.Frame_Up{Up: &control.Up{}}})
	if s.State == provider.Connecting {
		s.upLocked()
		s.wakeLocked()
	}
}

// onOffer creates the listener's end of a stripe and answers the offer.
func (s *session) onOffer(o *control.Offer) error {
	p := s.provider
	p.mu.Lock()
	state, rails, last, n := s.State, s.rails, s.last, len(s.stripes)
	s.last = max(last, o.GetStripe())
	p.mu.Unlock()
	switch {
	case s.Dial:
		return errWrongSide
	case rails == 0:
		return errHail
	case o.GetStripe() <= last || int(o.GetFrom()) >= rails || int(o.GetTo()) >= len(p.cards):
		return fmt.Errorf("the peer offers stripe %d from rail %d to %d after stripe %d; it has %d rails, this side %d",
			o.GetStripe(), o.GetFrom(), o.GetTo(), last, rails, len(p.cards))
	case state > provider.Up:
		return nil
	}
	var err error
	if n >= stripesMax {
		err = fmt.Errorf("there are %d stripes, want at most %d", n, stripesMax)
	}
	var st *stripe
	if err == nil {
		st, err = s.answer(o)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		if err = st.startLocked(); err != nil {
			st.discardLocked(err)
		}
	}
	a := &control.Answer{Stripe: o.GetStripe()}
	if err != nil {
		a.Refused = reason(err)
	} else {
		a.QueuePair = st.describe()
	}
	s.sendLocked(&control.Frame{Body: &control.Frame_Answer{Answer: a}})
	return nil
}

func (s *session) answer(o *control.Offer) (*stripe, error) {
	st, err := s.newStripe(o.GetStripe(), s.provider.cards[o.GetTo()], int(o.GetFrom()))
	if err != nil {
		return nil, err
	}
	if err := st.accept(o.GetQueuePair()); err != nil {
		st.discard(err)
		return nil, err
	}
	return st, nil
}

// accept connects this end to the peer's queue pair, so that it receives.
func (st *stripe) accept(peer *control.QueuePair) (err error) {
	if st.link, err = st.linkTo(peer); err != nil {
		return err
	}
	if err = st.join(st.link); err == nil {
		st.joined, st.credit = true, st.ringSize
	}
	return err
}

// onAnswer starts an offered stripe, or schedules another attempt if that fails.
func (s *session) onAnswer(a *control.Answer) error {
	p := s.provider
	p.mu.Lock()
	st := s.offers[a.GetStripe()]
	delete(s.offers, a.GetStripe())
	p.mu.Unlock()
	if st == nil {
		return fmt.Errorf("the peer answers stripe %d, which was not offered", a.GetStripe())
	}
	err := st.connect(a)
	p.mu.Lock()
	defer p.mu.Unlock()
	x := st.want
	if err == nil {
		err = st.startLocked()
	}
	if err != nil {
		st.discardLocked(err)
		if !s.EndedLocked() {
			s.refusedLocked(x, err)
		}
		return nil
	}
	x.stripe, x.offered, x.settled = st, false, time.Now()
	st.live = true
	s.pending--
	s.sendLocked(&control.Frame{Body: &control.Frame_Ready{Ready: &control.Ready{Stripe: st.number}}})
	if s.State == provider.Up {
		p.config.Log(Info, fmt.Sprintf("session with %s: stripe %d on %s is restored", s.ID.Peer, st.number, st.card.name()))
		provider.Wake(st.wakes)
	}
	s.offeredLocked()
	return nil
}

// connect makes the dialer's end ready to receive and to send.
func (st *stripe) connect(a *control.Answer) error {
	if r := a.GetRefused(); r != "" {
		return fmt.Errorf("the peer refused the stripe: %s", clean(r))
	}
	if err := st.accept(a.GetQueuePair()); err != nil {
		return err
	}
	return st.queue.send(st.link)
}

// onReady lets the listener's end send, because the dialer's end is ready to receive.
func (s *session) onReady(r *control.Ready) error {
	if s.Dial {
		return errWrongSide
	}
	p := s.provider
	p.mu.Lock()
	st := s.stripeLocked(r.GetStripe())
	over := st == nil || st.ending // lost meanwhile, or never joined
	p.mu.Unlock()
	if over {
		return nil
	}
	if err := st.use(func() error { return st.queue.send(st.link) }); err != nil {
		st.abort(err)
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !st.ending {
		st.live = true
		provider.Wake(st.wakes)
	}
	return nil
}

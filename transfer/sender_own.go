package transfer

import (
	"time"

	"kvferry/messages"
)

// What a sender does beyond the others for an engine that names its own pages: it compares
// the prompts of both sides, keeps the engine's limit, and waits for the last chunk even
// where nobody needs anything of this rank.

// differs is why a receiver has another prompt than this side; nil: it has the same.
func (s *Sender) differs(receiver messages.Engine, length uint64, hash string) *messages.Cause {
	switch {
	case length != s.prompt.Length:
		return s.causeOf(messages.CauseKind_CAUSE_PROMPT_DIFFERS,
			"the prompts differ: %d tokens at prefill, %d at decode (%s)", s.prompt.Length, length, receiver)
	case hash != s.prompt.Hash:
		return s.causeOf(messages.CauseKind_CAUSE_PROMPT_DIFFERS,
			"the prompts differ: hash %.16x at prefill, %.16x at decode (%s), both of %d tokens", s.prompt.Hash, hash, receiver, length)
	}
	return nil
}

// comparePrompts checks the grants and excuses that arrived before the caller opened the room.
func (s *Sender) comparePrompts() {
	for _, t := range s.targets {
		if cause := s.otherPrompt(t); cause != nil {
			s.reject(cause)
			return
		}
	}
}

// otherPrompt returns how the prompt of a receiver differs from the caller's, or nil. If KVFerry
// gives out the pages, a grant is not compared here: fits compares it with each chunk.
func (s *Sender) otherPrompt(t *target) *messages.Cause {
	if s.prompt.Length > 0 && (t.state == granted && s.own || t.state == excused && t.length > 0) {
		return s.differs(t.receiver, t.length, t.prompt)
	}
	return nil
}

// reject fails the room for the caller, even if no receiver needs this engine.
func (s *Sender) reject(c *messages.Cause) {
	if s.allExcused() {
		s.leave(c)
		return
	}
	s.fail(c)
}

// tellGranted tells, once, that the pages of all receivers are known.
func (s *Sender) emitGranted() {
	if s.granted || !s.announced || len(s.unanswered()) > 0 {
		return
	}
	s.granted = true
	s.emit(Granted{})
	if s.allExcused() { // only the last chunk is waited for
		s.awaitAnswers(0)
	}
}

// waitFor keeps a room that a receiver has opened for as long as that one waits: the caller
// of this side may come late, and is to find it.
func (s *Sender) waitFor(remaining time.Duration) {
	if by := s.now.Add(remaining); s.own && !s.announced && s.answerBy.at.Before(by) {
		s.answerBy.set(by)
	}
}

// beginAgain gives the room its whole limit anew: routers may ask decode only when prefill
// is done.
func (s *Sender) beginAgain() {
	if s.answerBy.isSet() {
		s.awaitAnswers(0)
	}
	if s.absoluteBy.isSet() {
		s.absoluteBy.set(s.now.Add(s.limits.writing(s.prompt.Length)))
	}
}

// leave ends the part of an engine that nobody needs, but whose caller did not finish. The
// room may complete without it.
func (s *Sender) leave(c *messages.Cause) { s.endExcused(&messages.Outcome{Cause: c}) }

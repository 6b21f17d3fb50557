package rdma

import "slices"

// Tags counts the writes in flight for each tag, so that a provider can answer Quiesce. It is
// not safe for concurrent use. Create one with NewTags.
type Tags struct {
	fences *Fences
	tags   map[Tag]*tagged
}

// tagged is the state of one tag. It is deleted when no write is in flight, and every session
// with an unknown write has been both reported and fenced.
type tagged struct {
	inFlight int
	asked    int // unanswered calls of Quiesce
	reported bool
	unknown  []SessionID
}

// NewTags returns an empty counter that consults fences.
func NewTags(fences *Fences) *Tags { return &Tags{fences: fences, tags: map[Tag]*tagged{}} }

// Posted counts a write that was accepted.
func (t *Tags) Posted(tag Tag) {
	x := t.tags[tag]
	if x == nil {
		x = &tagged{}
		t.tags[tag] = x
	}
	x.inFlight++
	x.reported = false
}

// Completed counts a write that has ended. due is the number of Quiesce calls that can be
// answered. The caller must emit the write's Completed event, then ev once for each call.
func (t *Tags) Completed(tag Tag, s SessionID, o Outcome) (due int, ev Quiesced) {
	x := t.tags[tag]
	x.inFlight--
	if o == Unknown && !slices.Contains(x.unknown, s) {
		x.unknown = append(x.unknown, s)
	}
	if x.inFlight > 0 {
		return 0, ev
	}
	due, x.asked = x.asked, 0
	return due, t.report(tag, x, due > 0)
}

// InFlight returns the number of incomplete writes of a tag.
func (t *Tags) InFlight(tag Tag) int {
	if x := t.tags[tag]; x != nil {
		return x.inFlight
	}
	return 0
}

// Quiesce returns the Quiesced event and true if no write of the tag is in flight. Otherwise
// Tags.Completed returns the event when the last write ends.
func (t *Tags) Quiesce(tag Tag) (ev Quiesced, now bool) {
	x := t.tags[tag]
	switch {
	case x == nil:
		return Quiesced{Tag: tag}, true
	case x.inFlight > 0:
		x.asked++
		return ev, false
	}
	return t.report(tag, x, true), true
}

// report builds the tag's event, and deletes the tag if it is no longer needed.
func (t *Tags) report(tag Tag, x *tagged, reported bool) Quiesced {
	x.reported = x.reported || reported
	ev := Quiesced{Tag: tag, Unknown: slices.Clone(x.unknown)}
	t.forget(tag, x)
	return ev
}

func (t *Tags) forget(tag Tag, x *tagged) {
	if x.reported {
		x.unknown = slices.DeleteFunc(x.unknown, t.fences.Ended)
	}
	if x.inFlight == 0 && len(x.unknown) == 0 {
		delete(t.tags, tag)
	}
}

// Fenced drops the fenced sessions that Quiesced has already reported. Call it after
// Fences.End.
func (t *Tags) Fenced() {
	for tag, x := range t.tags {
		t.forget(tag, x)
	}
}

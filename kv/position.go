package kv

// ByPosition returns a Fit that prefers the writer at the receiver's own position, where several
// ranks hold the same data. Between equal hosts, those two ranks' GPUs share a rail. All parties of
// a room must agree on whether they use ByPosition.
//
// A writer's position is its index among the CP and TP ranks of its stage. A receiver's position
// counts on through the DP ranks, and begins again after the last writer's.
//
// The room's number still selects the writer if positions would load the writers unevenly, or if
// the rank at the receiver's position lacks the data.
func (f *Fit) ByPosition() *Fit {
	positioned := *f
	positioned.byPosition = f.Compatible() && f.decode.DP*f.decode.perStage()%f.prefill.perStage() == 0
	return &positioned
}

// byRoom is the reverse of ByPosition.
func (f *Fit) byRoom() *Fit {
	rotating := *f
	rotating.byPosition = false
	return &rotating
}

// perStage returns the number of engines in one stage of a DP rank.
func (i *Instance) perStage() int { return i.CP * i.TP }

// preferred returns the writers at the receiver's position. It returns all the given writers if
// none is there, or if f does not elect by position.
func (f *Fit) preferred(writers []int, receiver Rank) []int {
	if !f.byPosition || len(writers) == 1 {
		return writers
	}
	positions := f.prefill.perStage()
	position := (receiver.DP*f.decode.perStage() + receiver.CP*f.decode.TP + receiver.TP) % positions
	var own []int
	for _, w := range writers {
		if w%positions == position {
			own = append(own, w)
		}
	}
	if len(own) == 0 {
		return writers
	}
	return own
}

// eligible returns the holders of a box among which the room's number selects. s is the receiver's
// shard of the box's component c.
//
// If the two sides divide a component in different ways, only some holders have a receiver at their
// position that needs the box. Preferring those would give them more than their share.
func (f *Fit) eligible(holders []int, receiver Rank, c *Component, s *Shard) []int {
	if !f.byPosition || len(holders) == 1 {
		return holders
	}
	equalSizes := f.prefill.TP == f.decode.TP && f.prefill.CP == f.decode.CP
	wholeAtPrefill := len(holders) == f.prefill.perStage()
	wholeAtDecode := s.Heads == HeadRange{0, c.Heads} && f.decode.parts(f.atDecode(c)) == 1
	if equalSizes || wholeAtPrefill || wholeAtDecode {
		return f.preferred(holders, receiver)
	}
	return holders
}

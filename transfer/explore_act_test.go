package transfer

import (
	"fmt"
	"slices"

	"kvferry/kv"
)

// act is an effect that is visible outside its engine.
type act struct {
	kind       actKind
	to         uint8 // index of an engine or a wire
	event      eventID
	flown      flown
	generation uint8
}

type actKind uint8

const (
	actSend actKind = iota
	actPost
	actQuiesce
	actInstall
	actRevoke
	actFence
	actReadMeta
	actFinish
	actUnpin
	actRelease
)

// act converts an effect to its compact form.
func (c *fixture) act(member int, effect Effect) act {
	switch f := effect.(type) {
	case Send:
		return act{kind: actSend, to: uint8(c.modelOf(f.To)), event: c.event(Received{From: c.engines[member].id, Body: f.Body})}
	case Post:
		wire := c.wireOf(member, c.modelOf(f.To))
		if at, ok := c.grantee[f.Grant]; !ok || at != wire {
			panic(brokenRule{c.engines[member].name + " posted under a grant that is not its own"})
		}
		return act{kind: actPost, to: uint8(wire), flown: flown{uint8(f.Write), c.piece(wire, f.Copies)}}
	case Quiesce:
		return act{kind: actQuiesce}
	case InstallGrant:
		wire := c.wireOf(member, c.modelOf(f.Writer))
		c.grantee[f.Grant], c.covers[wire] = wire, rangeBytes(f.Ranges)
		return act{kind: actInstall, to: uint8(wire)}
	case Revoke:
		return act{kind: actRevoke, to: uint8(c.grantee[f.Grant])}
	case Fence:
		return act{kind: actFence, to: uint8(c.wireOf(member, c.modelOf(f.Peer))), generation: uint8(f.Generation.Number)}
	case ReadMeta:
		return act{kind: actReadMeta}
	case Finish:
		return act{kind: actFinish}
	case UnpinSources:
		return act{kind: actUnpin}
	case ReleasePages:
		return act{kind: actRelease}
	}
	panic(fmt.Sprintf("effect %T", effect))
}

// piece returns the index of a write's data on its wire.
func (c *fixture) piece(wire int, copies []kv.Copy) uint8 {
	k := canon{}
	k.value(&copies)
	p := piece{k.sum(), copyBytes(copies)}
	i := slices.Index(c.pieces[wire], p)
	if i < 0 {
		i = len(c.pieces[wire])
		c.pieces[wire] = append(c.pieces[wire], p)
	}
	return uint8(i)
}

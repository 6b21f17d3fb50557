package transfer

import (
	"fmt"
	"strings"
)

// describeMove formats a move as one line.
func (x *explorer) describeMove(s *snapshot, m move) string {
	wire := func() string {
		p := x.pairs[m.a]
		return x.engines[p[0]].name + " to " + x.engines[p[1]].name
	}
	switch m.kind {
	case moveTake:
		return x.describeFirst(s, int(m.a))
	case moveLand:
		return "a write of " + wire() + " lands"
	case moveGhost:
		return "a write of " + wire() + " lands after its result was reported as unknown"
	case moveFence:
		return "the session of " + wire() + " is fenced"
	case movePass:
		return "time passes"
	case moveCut:
		return x.engines[m.b].name + " " + faultNames[cutOff] + " by " + x.engines[m.a].name
	}
	switch k := fault(m.b); k {
	case loseMessage:
		return faultNames[k] + ": " + x.describeFirst(s, int(m.a))
	case breakSession, loseAnswer, loseArrival:
		return faultNames[k] + ": " + wire()
	default:
		return x.engines[m.a].name + ": " + faultNames[k]
	}
}

func (x *explorer) describeFirst(s *snapshot, at int) string {
	from, to := x.engines[at/3].name, x.engines[at%3].name
	switch ev := x.events[x.queues.list[s.queues[at]][0]].(type) {
	case Received:
		return from + ">" + to + " " + describeBody(ev.Body)
	case Written:
		return fmt.Sprintf("%s: write %d is %s", to, ev.Write, ev.Outcome)
	case Revoked:
		return fmt.Sprintf("%s: revoked, closed is %t", to, ev.Closed)
	case Abort, callOpen, callReceive, callChunk:
		return to + ": " + strings.TrimPrefix(fmt.Sprintf("%T", ev), "transfer.call")
	default:
		return to + ": " + strings.TrimPrefix(fmt.Sprintf("%T", ev), "transfer.")
	}
}

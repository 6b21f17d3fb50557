package transport_test

import (
	"errors"
	"slices"
	"testing"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// Widen records its calls, and wants to hear of four ranks at most.
func (s *scripted) Widen(_ rdma.SessionID, ranks int) bool {
	s.widened = append(s.widened, ranks)
	return ranks < 4
}

func TestTheProviderLearnsTheRanksOfTheSideThatHasMore(t *testing.T) {
	g := newGrants(t) // its grant names no engine
	rank := func(instance string, tp int) messages.Engine {
		return messages.Engine{Instance: instance, Rank: kv.Rank{TP: tp}}
	}
	var id rdma.GrantID
	grant := func(writer messages.Node, local, remote messages.Engine) {
		id[1]++
		g.send(&actors.InstallGrant{Owner: g.owner, Grant: id, Writer: writer, From: remote, To: local})
		expect[*actors.GrantInstalled](g)
	}
	post := func(local, remote messages.Engine) {
		g.send(&actors.PostWrite{Owner: g.owner, Node: g.writer, From: local, To: remote})
		<-g.tcp.posted
	}
	expectCalls := func(after string, want ...int) {
		t.Helper()
		g.inFlight() // waits for the actor
		if !slices.Equal(g.tcp.widened, want) {
			t.Fatalf("after %s: got %v, want %v", after, g.tcp.widened, want)
		}
	}
	grant(g.writer, rank("here", 0), rank("there", 0))
	grant(g.writer, rank("other", 0), rank("there", 9))
	grant(messages.Node{Name: "c", Incarnation: 3}, rank("here", 7), rank("elsewhere", 0))
	g.connect(g.tcp, 1)
	g.tcp.events <- rdma.Connected{Session: rdma.SessionID{Peer: g.writer.String(), Generation: rdma.Generation{Number: 1}}}
	expect[*actors.SessionUp](g)
	expectCalls("grants that are older than the session", 1, 2)
	post(rank("here", 0), rank("there", 0))
	expectCalls("a write between the same engines", 1, 2)
	post(messages.Engine{}, messages.Engine{})
	expectCalls("a write of no engine", 1, 2)
	post(rank("here", 0), rank("there", 1))
	expectCalls("a write to a new rank", 1, 2, 3)
	grant(g.writer, rank("here", 1), rank("there", 1))
	expectCalls("a new rank on the smaller side", 1, 2, 3)
	grant(g.writer, rank("here", 2), rank("there", 1))
	expectCalls("a grant of a new rank", 1, 2, 3, 4)
	post(rank("here", 3), rank("there", 1))
	expectCalls("the provider has enough", 1, 2, 3, 4)

	session := rdma.SessionID{Peer: g.writer.String(), Generation: rdma.Generation{Number: 1}}
	g.tcp.events <- rdma.NotWidened{Session: session, Err: errors.New("refused")}
	g.tcp.events <- rdma.Completed{Session: session, ID: 1, Outcome: rdma.Landed}
	expect[*actors.WriteDone](g) // the session goes on

	g.tcp.events <- rdma.TooWide{Session: session}
	if got := expect[*actors.FenceLink](g); got.Kind != pairing.FenceRenewal || got.Generation != session.Generation {
		t.Errorf("got %+v, want a renewal of generation 1", got)
	}
}

package ctl

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/socket"
	attach "kvferry/node/socket/client"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/incident"
	"kvferry/transport/rdma"
)

// server is an instance whose ranks use their node's socket, as SGLang's and vLLM's do. So it can be lost while its node lives.
type server struct {
	node  *node.Node
	role  messages.Role
	ranks []*attach.Client
}

func startServer(t *testing.T, c *incident.Cluster, nodeName, instance string, role messages.Role, tp int) server {
	t.Helper()
	path, layout := filepath.Join(t.TempDir(), "s"), harness.Layout(t, c.Model, tp, 1, 16, kv.NHD, 16)
	s := server{node: c.Start(nodeName, func(c *node.Config) { c.EngineSocket = path }), role: role}
	for _, e := range layout.Engines {
		memory, err := rdma.NewMemory(instance, e.RegionBytes[0])
		if err != nil {
			t.Fatal(err)
		}
		rank, err := attach.Dial(t.Context(), path, attach.Attach{Tell: func(engine.Notice) {}, Attachment: socket.Attachment{
			Software: "test", Role: role, Instance: instance, Rank: e.Rank, Layout: layout, Memory: []*rdma.Memory{memory},
			Addresses: []string{instance + ":8998"}, Goodbye: true,
		}})
		if err != nil {
			t.Fatal(err)
		}
		s.ranks = append(s.ranks, rank)
	}
	t.Cleanup(s.kill)
	return s
}

func (s server) kill() {
	for _, rank := range s.ranks {
		_ = rank.Close()
	}
}

func (s server) call(call engine.Call) {
	for _, rank := range s.ranks {
		_ = rank.Send(call) // the commands show whether it has arrived
	}
}

// transfer opens this side of a room of one token.
func (s server) transfer(room uint64) {
	handle, pages := engine.Handle(room), []kv.PoolTable{{PageTable: kv.PageTable{Pages: []uint32{uint32(room)}}}}
	if s.role == messages.Role_ROLE_DECODE {
		s.call(engine.Receive{Handle: handle, Room: room, Prefill: engine.Prefill{Instance: "p"}, Length: 1, Pages: pages, Limit: time.Minute})
		return
	}
	s.call(engine.Open{Handle: handle, Room: room, Length: 1, Limit: time.Minute})
	s.call(engine.Chunk{Handle: handle, Tokens: 1, Pages: pages, Last: true})
}

func TestAPairKeepsItsCountsWhileTheOlderServerIsLost(t *testing.T) {
	roles := map[string]messages.Role{"p": messages.Role_ROLE_PREFILL, "d": messages.Role_ROLE_DECODE}
	for older, newer := range map[string]string{"p": "d", "d": "p"} {
		t.Run(older, func(t *testing.T) {
			c := incident.New(t)
			kept := startServer(t, c, "kept", older, roles[older], 1)
			s := shellAt(t, kept.node)
			var other server
			for room := range uint64(2) {
				if other.node != nil {
					c.Stop(other.node)
				}
				other = startServer(t, c, fmt.Sprint("other-", room), newer, roles[newer], 1)
				s.soon("pairs -o json", 0, fmt.Sprintf(`"node": "other-%d"`, room), `"state": "ready"`)
				kept.transfer(1 + room)
				other.transfer(1 + room)
				s.soon("pairs -o json", 0, fmt.Sprintf(`"in_flight": 0, "complete": %d,`, 1+room))
			}
			kept.kill()
			s.soon("pairs -o json", 0, `"state": "lost"`)
			s.want("pairs -o json", 0, `"complete": 2,`)
		})
	}
}

func TestATimeoutForALostServerBlamesNeitherTheRouterNorAnotherPair(t *testing.T) {
	c := incident.New(t)
	decode := startServer(t, c, "b", "d", messages.Role_ROLE_DECODE, 2)
	lost := startServer(t, c, "a", "p", messages.Role_ROLE_PREFILL, 1)
	startServer(t, c, "other", "q", messages.Role_ROLE_PREFILL, 1)
	s := shellAt(t, decode.node)
	s.soon("pairs", 0, "p d ready", "q d ready")
	lost.kill()
	s.soon("pairs --node b", 0, "p d lost")
	decode.call(engine.Receive{
		Handle: 1, Room: 1, Prefill: engine.Prefill{Address: "p:8998", DP: -1}, Length: 1, Pages: []kv.PoolTable{{PageTable: kv.PageTable{Pages: []uint32{0}}}},
		Concurrent: true, Limit: 3 * time.Second, OpenedLimit: time.Minute,
	})
	bothRanks := s.soon("rooms --failed -o json", 0, `"cause".*"cause"`)
	s.lacks(bothRanks, `"late"`, "router", `"peer": "q"`)
	s.want("rooms --failed", 0, "class peer: .*prefill instance p is lost")
	s.want("pairs -o json", 0, `"prefill": "p", .*"failed": 1, .*"last_failure".*"prefill": "q", .*"failed": 0, "bytes": 0, "bytes_per_second": 0 }`)
}

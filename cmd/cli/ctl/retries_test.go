package ctl

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/incident"
)

// The first request is at p and d. Each server that gets its number again knows the cause itself, so --node shows it too.
func TestEveryRetryIsRefusedAsUsedBefore(t *testing.T) {
	c := incident.New(t)
	c.OwnPages = true
	a, b, other := c.Start("a"), c.Start("b"), c.Start("other")
	p, d := c.Attach(a, "prefill", "p", 1), c.Attach(b, "decode", "d", 1)
	q, e := c.Attach(a, "prefill", "q", 1), c.Attach(other, "decode", "e", 1)
	c.Pair(p, d)
	c.Pair(p, e)
	c.Pair(q, d)
	s, room := shellAt(t, b), uint64(700)
	for _, first := range []string{"complete", "failed", "live"} {
		for _, retry := range []struct {
			prefill, decode incident.Instance
			node            string
		}{{p, d, "b"}, {p, e, "other"}, {q, d, "b"}} {
			room++
			t.Logf("room %d is %s, and comes again to %s and %s", room, first, retry.prefill.Name, retry.decode.Name)
			end, received := c.SendOwn(p, room, ""), c.ReceiveOwn(p, d, room, "", time.Minute)
			s.soon(fmt.Sprint("room ", room), 0, "granted by decode")
			if first != "live" {
				_, _ = end(map[string]string{"failed": "its own reason"}[first]), <-received
			}
			id, refusal := fmt.Sprint("second-", room), fmt.Sprintf("room %d was used before", room)
			if err := <-c.ReceiveOwn(retry.prefill, retry.decode, room, id, 5*time.Second); !errors.Is(err, node.ErrSuperseded) || !errors.Is(err, node.ErrInvalid) {
				t.Errorf("decode: got %v, want %s", err, refusal)
			}
			s.soon(fmt.Sprintf("room %s -o json --node %s", id, retry.node), 0, `"class": "caller", "code": "used-before", "text": "`+refusal)
			sent := node.SendRequest{Room: room, Tokens: 1, Wait: 5 * time.Second, RequestID: id, Place: node.Place(0)}
			if _, err := retry.prefill.Prefill[0].Transfer(t.Context(), sent, nil); !errors.Is(err, node.ErrSuperseded) {
				t.Errorf("prefill: got %v, want %s", err, refusal)
			}
			if first == "live" {
				if err := errors.Join(end(""), <-received); err != nil {
					t.Errorf("the retry has ended the first request: %v", err)
				}
			}
		}
	}
	s.lacks(s.want("rooms --failed", 0), "class bug", "class late")
}

func TestARetryOfAGoProgramIsTheCallersFault(t *testing.T) {
	c, prefill, decode, s := twoServers(t)
	other := c.Attach(decode.Node, "decode", "e", 2)
	c.Pair(prefill, other)
	c.Complete(prefill, decode, 1, "").Free()
	c.Complete(prefill, decode, 2, "") // its caller keeps the pages
	c.Send(prefill, 3, "")
	c.Receive(prefill, decode, 3, "")
	s.soon("room 3", 0, "granted by decode")
	for room := uint64(1); room <= 3; room++ {
		c.Reuse(prefill, decode, room, "")
		for _, at := range []incident.Instance{decode, other} {
			r, err := at.Decode[0].Receive(t.Context(), node.ReceiveRequest{Room: room, Prefill: prefill.Name, Length: 1024, Wait: 5 * time.Second})
			if err == nil {
				result, _ := r.Wait(t.Context())
				err = result.Err()
			}
			if !errors.Is(err, node.ErrSuperseded) || !errors.Is(err, node.ErrInvalid) {
				t.Errorf("room %d at %s: got %v, want that it was used before", room, at.Name, err)
			}
		}
	}
	s.lacks(s.want("rooms --failed", 0, "class caller"), "class bug", "class late")
}

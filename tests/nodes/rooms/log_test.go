package rooms

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

func observeLog(w *harness.Cluster) *observer.ObservedLogs {
	core, logs := observer.New(zap.InfoLevel)
	w.Log = zap.New(core)
	return logs
}

// roomLine returns the fields of the only line that a side has logged for a room.
func roomLine(t *testing.T, logs *observer.ObservedLogs, room int, role string) map[string]any {
	t.Helper()
	time.Sleep(time.Second)
	lines := logs.FilterField(zap.String("room", fmt.Sprint(room, ".0"))).FilterField(zap.String("role", role)).All()
	if len(lines) != 1 || lines[0].Level != zap.InfoLevel {
		t.Fatalf("room %d at %s: got %v, want one line at level info", room, role, lines)
	}
	page, _ := os.ReadFile("../../../docs/reference.md")
	for key := range lines[0].ContextMap() {
		if _, table, _ := strings.Cut(string(page), "## Logs"); !strings.Contains(table, "`"+key+"`") {
			t.Errorf("docs/reference.md does not list the key %s", key)
		}
	}
	return lines[0].ContextMap()
}

func TestEachDelayShowsInItsStage(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs := observeLog(w)
		w.Fate = func(_, _ string, _ *rdma.Write) mem.Fate { return mem.Fate{Delay: time.Second} }
		o := harness.NewOne(w)
		send := o.Open(1, 100)
		time.Sleep(2 * time.Second)
		send.Chunk(100)
		time.Sleep(3 * time.Second)
		o.Recv(1, 100).Wait(w.Ctx(time.Minute))

		receive := o.Recv(2, 100)
		time.Sleep(4 * time.Second)
		send = o.Open(2, 100)
		send.Chunk(48)
		time.Sleep(2 * time.Second)
		send.Chunk(100)
		receive.Wait(w.Ctx(time.Minute))

		for _, c := range []struct {
			room    int
			role    string
			seconds map[string]int64
		}{
			{1, "prefill", map[string]int64{"queue": 0, "compute": 2, "peer": 3, "transfer": 1, "commit": 0, "total": 6}},
			{1, "decode", map[string]int64{"queue": 0, "peer": 0, "first_byte": 0, "compute": 0, "transfer": 1, "commit": 0, "total": 1}},
			{2, "prefill", map[string]int64{"compute": 2, "peer": 0, "transfer": 1, "total": 3}},
			{2, "decode", map[string]int64{"peer": 4, "first_byte": 1, "compute": 1, "transfer": 1, "total": 7}},
		} {
			line := roomLine(t, logs, c.room, c.role)
			for stage, want := range c.seconds {
				if got := (line[stage+"_us"].(int64) + 500_000) / 1e6; got != want {
					t.Errorf("room %d at %s: %s took %d s, want %d", c.room, c.role, stage, got, want)
				}
			}
		}
	})
}

func TestARoomIsLoggedOncePerSideAtAnyTP(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs := observeLog(w)
		deploy(w, 4, "d")[0].Completes(harness.Ask{Room: 1, Length: 100})
		roomLine(t, logs, 1, "prefill")
		roomLine(t, logs, 1, "decode")
	})
}

func TestARepeatedWriteCountsOnce(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs := observeLog(w)
		var writes atomic.Int32
		w.Fate = func(_, _ string, _ *rdma.Write) mem.Fate {
			if writes.Add(1) == 1 {
				time.AfterFunc(time.Second, func() { // the write is repeated on the next generation
					w.Data.Cut("10.0.0.1", "10.0.0.2")
					w.Data.Heal("10.0.0.1", "10.0.0.2")
				})
				return mem.Fate{Lost: true}
			}
			return mem.Fate{}
		}
		o := instances(w, harness.NewOne(w))
		o.Completes(harness.Ask{Room: 1, Length: 100})
		_, clean := o.Carry(harness.Ask{Room: 2, Length: 100})
		for _, role := range []string{"prefill", "decode"} {
			if got := roomLine(t, logs, 1, role)["bytes"]; got != clean[0].Bytes {
				t.Errorf("%s logs %v bytes, want %d", role, got, clean[0].Bytes)
			}
		}
	})
}

func TestALateSideIsNoNetworkFault(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs := observeLog(w)
		o, ctx := harness.NewOne(w), w.Ctx(time.Hour)
		o.Recv(1, 100).Wait(ctx)
		o.P.Prefill.Open(ctx, node.SendRequest{Room: 1, Tokens: 100})
		send := o.Open(2, 100)
		send.Chunk(100)
		send.Wait(ctx)
		o.Recv(2, 100).Wait(ctx)
		o.Open(3, 100) // and never computed
		o.Recv(3, 100).Wait(ctx)
		for room := 1; room <= 3; room++ {
			for _, role := range []string{"prefill", "decode"} {
				if line := roomLine(t, logs, room, role); line["class"] != "late" {
					t.Errorf("got %v, want the class late", line)
				}
			}
		}
	})
}

func TestADeathIsOneWarningForTheNodeAndItsServerAndLeavingIsNone(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs := observeLog(w)
		o := deploy(w, 2, "leaves", "dies")
		warnings := func() []observer.LoggedEntry {
			time.Sleep(time.Minute)
			return logs.Filter(func(e observer.LoggedEntry) bool {
				return e.Level >= zap.WarnLevel && e.ContextMap()["node"] != "dies"
			}).All()
		}
		logs.TakeAll()
		w.Nodes["10.0.0.2"].Close(w.Ctx(time.Minute))
		if got := warnings(); len(got) > 0 {
			t.Errorf("after a node has left: %v", got)
		}
		for room := range uint64(5) {
			go move(o[1], room+1, 100, prefillOnly, 0)
		}
		w.Crash(w.Nodes["10.0.0.3"])
		if got := warnings(); len(got) != 2 || got[0].Message != "link lost" || got[1].Message != "server lost" {
			t.Errorf("after a node has died: got %v, want one warning for the node, and one for its server", got)
		}
	})
}

package observe

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
)

// SelectHolders chooses the oldest requests that hold pages.
func SelectHolders(limit int) engine.Selection {
	return engine.Selection{Limit: limit, Match: func(_ messages.RoomID, _ engine.Label, h engine.Holder) bool { return h != "" }}
}

// Pool lists the holders of an engine's pages.
func Pool(node string, now time.Time, in *engine.Inspection) status.Pool {
	pool := status.Pool{
		Node: node, Role: Role(in.Prefill), Instance: in.Engine.Instance, Rank: in.Engine.ShortRank(),
		Load: loadOf(now, in), Holders: []status.Holder{}, Omitted: in.Omitted,
	}
	for _, l := range in.Requests {
		pool.Holders = append(pool.Holders, status.Holder{
			Room: l.Room.Room, Attempt: l.Room.Attempt, RequestID: l.RequestID, Peer: l.Peer, By: string(l.Holder),
			Pages: l.Pages, Numbers: pageNumbers(l.Tables), Since: l.Placed, Seconds: now.Sub(l.Placed).Seconds(), Why: "waits for " + l.WaitsFor,
		})
	}
	return pool
}

func loadOf(now time.Time, in *engine.Inspection) status.Load {
	load := status.Load{Rooms: in.Rooms, Queued: in.Queued, PagesTotal: in.PagesTotal, PagesHeld: in.PagesHeld, PagesQuarantined: in.PagesQuarantined}
	load.WaitsForSpace = in.Starved
	if !in.Oldest.IsZero() {
		load.OldestSeconds = now.Sub(in.Oldest).Seconds()
	}
	return load
}

// pageNumbers formats pages as ascending runs, for example "0-15,32; window 1024: 7".
func pageNumbers(tables []kv.PoolTable) string {
	var pools []string
	for _, t := range tables {
		text := runsOf(slices.Sorted(slices.Values(t.Pages)))
		if t.ID() != (kv.PoolID{}) {
			text = fmt.Sprintf("%v: %s", t.ID(), text)
		}
		if len(t.Pages) > 0 {
			pools = append(pools, text)
		}
	}
	return strings.Join(pools, "; ")
}

func runsOf(pages []uint32) string {
	var runs []string
	for len(pages) > 0 && len(runs) < runsShown {
		n := 1
		for n < len(pages) && pages[n] <= pages[n-1]+1 {
			n++
		}
		run := fmt.Sprint(pages[0])
		if pages[n-1] > pages[0] {
			run += fmt.Sprint("-", pages[n-1])
		}
		runs, pages = append(runs, run), pages[n:]
	}
	if len(pages) > 0 {
		runs = append(runs, "...")
	}
	return strings.Join(runs, ",")
}

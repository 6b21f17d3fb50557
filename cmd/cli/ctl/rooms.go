package ctl

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"kvferry/actors/observe/status"
	"kvferry/internal/report"
)

func roomsCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "rooms",
		Short: "List the transfers in progress and what they wait for",
		Long: `List the live rooms, oldest first, and the last failure. A room is the transfer
of one request's KV cache. Each side of a room has a row, which shows the rank
that is furthest behind and the bytes of all ranks.`,
		Example: "  kvferry rooms --watch\n  kvferry rooms --failed",
	}
	ended := c.Flags().Bool("ended", false, "list recently ended rooms instead, newest first")
	failed := c.Flags().Bool("failed", false, "list recently failed rooms instead, newest first")
	limit := c.Flags().Int("limit", entriesDefault, "maximum number of entries; a room has one per engine")
	return o.shows(c, func(ctx context.Context, c *client) (view, error) {
		state := "live"
		if *failed {
			state = "failed"
		} else if *ended {
			state = "ended"
		}
		var list, failures status.Rooms
		var g errgroup.Group // the queries run in parallel, so that a hung node delays the output only once
		g.Go(func() (err error) { list, err = c.rooms(ctx, state, "", *limit); return })
		if !o.json() {
			g.Go(func() (err error) { failures, err = c.rooms(ctx, "failed", "", 1); return })
		}
		err := g.Wait()
		return view{json: list, missing: list.Missing, hidden: list.Hidden, draw: func(s *screen) {
			drawRooms(s, list, state, *limit)
			drawLastFailure(s, failures.Rooms)
		}}, err
	})
}

func (c *client) rooms(ctx context.Context, state, id string, limit int) (status.Rooms, error) {
	return get[status.Rooms](ctx, c, "rooms", url.Values{"state": {state}, "id": {id}, "limit": {strconv.Itoa(limit)}})
}

func drawRooms(s *screen, list status.Rooms, state string, limit int) {
	timeTitle := "TOOK"
	if state == "live" {
		timeTitle = "AGE"
	}
	t := newTable("ROOM", "SIDE", "STATE", timeTitle, "TOKENS?", "BYTES", "ENGINE", "REQUEST?", "OPENED?", "DETAIL")
	for _, room := range groupRooms(list.Rooms) {
		for _, side := range room {
			r := side.slowest()
			t.add(idOf(r), r.Role, stateOf(r), duration(r.Seconds), r.Tokens, report.Bytes(side.bytes()), r.Instance+"/"+r.Rank, r.RequestID, clock(r.Started), cmp.Or(side.summary(), explain(r)))
		}
	}
	s.table(t, "No "+state+" rooms.")
	if list.Omitted > 0 {
		s.printf("Newer entries not shown: %d. Raise --limit to see them.", list.Omitted)
	} else if state != "live" && len(list.Rooms) >= limit {
		s.printf("Entries before the newest %d are not shown. Raise --limit to see them.", limit)
	}
}

func drawLastFailure(s *screen, failures []status.Room) {
	if len(failures) == 0 || failures[0].Cause == nil {
		return
	}
	r := failures[0]
	s.gap()
	s.hang("Last failure: ", fmt.Sprintf("room %s, %s, at %s/%s in stage %s%s", idOf(r), ago(r.End()), r.Instance, r.Rank, r.Stage, prefixed(", request ", r.RequestID)))
	s.hang("       Cause: ", causeText(r.Cause))
}

func causeText(c *status.Cause) string {
	return fmt.Sprintf("%s (class %s, kind %s%s)", c.Text, c.Class, c.Kind, prefixed(", noticed by ", c.Origin))
}

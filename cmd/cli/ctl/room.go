package ctl

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"kvferry/actors/observe/status"
	"kvferry/internal/report"
)

// RoomDetail is the JSON of "kvferry room".
type RoomDetail struct {
	Rooms   []status.Room    `json:"rooms"`
	Pools   []status.Pool    `json:"pools"`             // with only these rooms as holders
	Omitted int              `json:"omitted,omitempty"` // further rooms that match the ID
	Similar bool             `json:"similar,omitempty"` // see status.Rooms
	Missing []status.Missing `json:"missing,omitempty"`
	Hidden  string           `json:"hidden,omitempty"` // see status.Rooms

	attempts []status.Room // like Rooms, with the other attempts and uses of those rooms
}

func roomCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "room ID",
		Short: "Show one transfer on both sides: stages, pages and cause",
		Long: `Show a live or recently ended room on both sides. ID is a room number,
ROOM.ATTEMPT, or the "id" in the body of the answer. If no room has that ID, the
command says so, and shows the rooms whose ID contains it. That needs 8 characters.
The exit code is 2 if no room matches.`,
		Example:           "  kvferry room 4711\n  kvferry room chatcmpl-8f14e45f --watch",
		ValidArgsFunction: o.completeRooms,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || strings.TrimSpace(args[0]) == "" {
				return fmt.Errorf(`ID is %q, want one room number or request ID; "kvferry rooms" lists them`, strings.Join(args, " "))
			}
			return nil
		},
	}
	return o.shows(c, func(ctx context.Context, node *client) (view, error) {
		id := c.Flags().Arg(0)
		d, err := node.roomDetail(ctx, id)
		return view{json: d, missing: d.Missing, hidden: d.Hidden, notFound: len(d.Rooms) == 0, draw: func(s *screen) { d.draw(s, id) }}, err
	})
}

// roomDetail finds the rooms with an ID, and then asks for each by its number, because the other side
// may know the request by another ID. That also finds the room's other attempts.
func (c *client) roomDetail(ctx context.Context, id string) (RoomDetail, error) {
	found, err := c.rooms(ctx, "all", id, detailEntries)
	d := RoomDetail{Rooms: []status.Room{}, Pools: []status.Pool{}, Missing: found.Missing, Hidden: found.Hidden, Similar: found.Similar}
	if err != nil || len(found.Rooms) == 0 {
		return d, err
	}
	matches := groupBy(found.Rooms, useOf)
	shown := matches[:min(len(matches), detailRooms)]
	numbers := groupBy(slices.Concat(shown...), numberOf)
	answers := make([]status.Rooms, len(numbers))
	var pages status.Pages
	var g errgroup.Group
	g.Go(func() (err error) { pages, err = c.pages(ctx, detailEntries); return })
	for i := range answers {
		g.Go(func() (err error) {
			answers[i], err = c.rooms(ctx, "all", numberOf(numbers[i][0]), detailEntries)
			return
		})
	}
	if err := g.Wait(); err != nil {
		return d, err
	}
	d.Omitted, d.Missing = len(matches)-len(shown), append(d.Missing, pages.Missing...)
	for i, a := range answers {
		isOther := func(r status.Room) bool { return r.Room != numbers[i][0].Room } // its request ID is that number
		d.attempts, d.Missing = append(d.attempts, slices.DeleteFunc(a.Rooms, isOther)...), append(d.Missing, a.Missing...)
	}
	d.Rooms = append(d.Rooms, wholeRequests(slices.Concat(shown...), d.attempts)...)
	slices.SortFunc(d.Missing, func(a, b status.Missing) int { return strings.Compare(a.Node, b.Node) })
	d.Missing = slices.CompactFunc(d.Missing, func(a, b status.Missing) bool { return a.Node == b.Node })
	d.Pools = poolsOf(pages.Pools, d.Rooms)
	return d, nil
}

// wholeRequests returns all entries of the requests that have one of the found entries, in the order of those.
func wholeRequests(found, all []status.Room) (entries []status.Room) {
	rest := groupBy(all, useOf)
	for _, entry := range found {
		hasEntry := func(request []status.Room) bool {
			return slices.ContainsFunc(request, func(r status.Room) bool { return isSameEntry(r, entry) })
		}
		if i := slices.IndexFunc(rest, hasEntry); i >= 0 {
			entries = append(entries, rest[i]...)
			rest = slices.Delete(rest, i, i+1)
		}
	}
	return entries
}

// holds reports whether a holder of an entry's engine is that entry, and no other use of its number.
func holds(r status.Room, h status.Holder) bool {
	isMeanwhile := !h.Since.Before(r.Started) && !h.Since.After(r.End().Add(time.Millisecond)) // End is rounded
	return r.Room == h.Room && r.Attempt == h.Attempt && isMeanwhile
}

// poolsOf returns the pools in which the given rooms may hold pages. It removes all other holders from the
// returned pools.
func poolsOf(all []status.Pool, entries []status.Room) []status.Pool {
	pools := []status.Pool{}
	for _, p := range all {
		own := slices.DeleteFunc(slices.Clone(entries), func(r status.Room) bool { return r.Instance != p.Instance || r.Rank != p.Rank })
		p.Holders = slices.DeleteFunc(slices.Clone(p.Holders), func(h status.Holder) bool {
			return !slices.ContainsFunc(own, func(r status.Room) bool { return holds(r, h) })
		})
		if len(p.Holders) > 0 || len(own) > 0 && p.Omitted > 0 {
			pools = append(pools, p)
		}
	}
	return pools
}

func (d RoomDetail) draw(s *screen, id string) {
	if len(d.Rooms) == 0 {
		s.hang("", fmt.Sprintf(`No room matches %s. Use the "id" in the body of the answer, or at least 8 characters of it: routers replace `+
			`or drop the header X-Request-Id. Nodes remember only their live and most recent rooms, and a dead node none.`, id))
	}
	if d.Similar && len(d.Rooms) > 0 {
		s.hang("", fmt.Sprintf("No room has the ID %s. These rooms only have a similar ID:", id))
	}
	for _, room := range groupBy(d.attempts, numberOf) {
		drawAttempts(s, room)
	}
	for _, room := range groupBy(d.attempts, idOf) {
		drawUses(s, room)
	}
	for _, sides := range groupRooms(d.Rooms) {
		drawRoom(s, sides, d.Pools)
	}
	if d.Omitted > 0 {
		s.gap()
		s.printf("Matching rooms not shown: at least %d. Give more of the ID.", d.Omitted)
	}
}

// drawAttempts lists the attempts of a room, if it has several.
func drawAttempts(s *screen, entries side) {
	slices.SortStableFunc(entries, func(a, b status.Room) int { return cmp.Or(cmp.Compare(a.Attempt, b.Attempt), a.Use-b.Use) })
	var attempts []string
	for _, attempt := range groupBy(entries, idOf) {
		r := groupBy(attempt, useOf)[0].slowest()
		attempts = append(attempts, fmt.Sprintf("%d.%d %s", r.Room, r.Attempt, cmp.Or(r.Outcome, "live")))
	}
	if len(attempts) > 1 {
		s.printf("Room %d has %d attempts: %s.", entries[0].Room, len(attempts), strings.Join(attempts, ", "))
	}
}

// drawUses says that several requests had one room's number.
func drawUses(s *screen, entries side) {
	if uses := len(groupBy(entries, useOf)); uses > 1 {
		s.hang("", fmt.Sprintf("%d requests have used the number %s, and each is shown apart.", uses, idOf(entries[0])))
	}
}

func drawRoom(s *screen, sides []side, pools []status.Pool) {
	all := slices.Concat(sides...)
	var axis axis
	axis.start = slices.MinFunc(all, func(a, b status.Room) int { return a.Started.Compare(b.Started) }).Started
	var requests, causes, checksums []string
	var tokens, prefix uint64
	for _, r := range all {
		axis.seconds = max(axis.seconds, r.End().Sub(axis.start).Seconds())
		requests, tokens, prefix = append(requests, r.RequestID), max(tokens, r.Tokens), max(prefix, r.Prefix)
		checksums = append(checksums, r.Checksums)
	}
	for _, side := range sides {
		if c := side.slowest().Cause; c != nil {
			causes = append(causes, causeText(c))
		}
	}
	state := "live for"
	if outcome := all.slowest().Outcome; outcome != "" {
		state = outcome + " after"
	}
	s.gap()
	s.printf("Room %s: %s %s", idOf(all[0]), state, duration(axis.seconds))
	s.field("request", joinDistinct(", ", requests...))
	s.field("opened", axis.start.Local().Format(time.DateTime+".000 MST"))
	s.field("tokens", fmt.Sprintf("%s (%s cached at decode)", report.Grouped(tokens), report.Grouped(prefix)))
	s.field("checksums", joinDistinct(", ", checksums...))
	s.field("time", all.summary())
	s.field("cause", joinDistinct("; ", causes...))
	for _, side := range sides {
		drawSide(s, side, axis, poolsOf(pools, side))
	}
	for _, role := range []string{status.Prefill, status.Decode} {
		if !slices.ContainsFunc(all, func(r status.Room) bool { return r.Role == role }) {
			s.gap()
			s.printf("%s%s: no engine reports this room", strings.ToUpper(role), prefixed(" ", all[0].Peer))
		}
	}
}

// field adds a labelled line, unless text is empty.
func (s *screen) field(label, text string) {
	if text != "" {
		s.hang(fmt.Sprintf("  %-11s", label), text)
	}
}

func drawSide(s *screen, side side, axis axis, pools []status.Pool) {
	r := side.slowest()
	s.gap()
	s.printf("%s %s/%s on %s", strings.ToUpper(r.Role), r.Instance, r.Rank, r.Node)
	opened := r.Started.Sub(axis.start).Seconds()
	at := opened
	for i, stage := range r.Stages {
		label, mark := fmt.Sprintf("  %-11s%7s  ", stage.Name, duration(stage.Seconds)), ""
		if i == len(r.Stages)-1 {
			mark = map[string]string{"": " now", status.Failed: " failed"}[r.Outcome]
		}
		s.hang(label+axis.bar(at, stage.Seconds, min(barColumnsMost, s.width-len(label+" failed")))+mark, "")
		at += stage.Seconds
	}
	label := "steps"
	for _, step := range r.Steps {
		s.hang(fmt.Sprintf("  %-11s%7s  ", label, "+"+duration(opened+step.Seconds)), step.Text)
		label = ""
	}
	s.field("waits for", r.WaitsFor)
	s.field("moved", report.Bytes(side.bytes()))
	var ranks, pages rankNotes
	for _, other := range side {
		text := stateOf(other)
		if other.WaitsFor != r.WaitsFor {
			text += prefixed(", waits for ", other.WaitsFor)
		}
		ranks.add(other.Rank, text)
	}
	for _, p := range pools {
		for _, h := range p.Holders {
			pages.add(p.Rank, fmt.Sprintf("%d held by the %s (%s)", h.Pages, h.By, pageNumbers(h)))
		}
		if len(p.Holders) == 0 {
			pages.add(p.Rank, "unknown, the pool has too many holders to list")
		}
	}
	if len(side) > 1 {
		ranks.draw(s, "ranks")
	}
	pages.draw(s, "pages")
	if len(pages) == 0 {
		s.field("pages", "none held")
	}
}

// axis is the time span that the bars of a room share.
type axis struct {
	start   time.Time
	seconds float64
}

// bar draws an interval. One that is shorter than a column appears as a thin line.
func (a axis) bar(from, seconds float64, columns int) string {
	columns = max(1, columns)
	column := func(t float64) int { return int(math.Round(min(1, report.Ratio(t, a.seconds)) * float64(columns))) }
	left, right := column(from), column(from+seconds)
	fill := "█"
	if right <= left {
		left = min(left, columns-1)
		right, fill = left+1, "|"
	}
	return strings.Repeat("·", left) + strings.Repeat(fill, right-left) + strings.Repeat("·", columns-right)
}

// rankNotes merges the ranks that have the same text, so that the odd one stands out.
type rankNotes []rankNote

type rankNote struct{ ranks, text string }

func (n *rankNotes) add(rank, text string) {
	if i := slices.IndexFunc(*n, func(note rankNote) bool { return note.text == text }); i >= 0 {
		(*n)[i].ranks += " " + rank
	} else {
		*n = append(*n, rankNote{rank, text})
	}
}

func (n rankNotes) draw(s *screen, label string) {
	for _, note := range n {
		s.field(label, note.ranks+": "+note.text)
		label = ""
	}
}

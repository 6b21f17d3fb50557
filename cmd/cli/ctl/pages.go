package ctl

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
	"kvferry/internal/report"
)

func pagesCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "pages",
		Short: "Show what holds each engine's pages, for how long and why",
		Long: `Show the holders of each engine's pages, oldest first. A holder is one of:

  room        a transfer that may still read or write the pages
  caller      the engine itself, which has not freed them after the transfer
  quarantine  a failed transfer whose writes could still arrive`,
	}
	limit := c.Flags().Int("limit", 10, "maximum number of holders per engine")
	return o.shows(c, func(ctx context.Context, c *client) (view, error) {
		pages, err := c.pages(ctx, *limit)
		return view{json: pages, missing: pages.Missing, hidden: pages.Hidden, draw: func(s *screen) { drawPages(s, pages.Pools) }}, err
	})
}

func (c *client) pages(ctx context.Context, limit int) (status.Pages, error) {
	return get[status.Pages](ctx, c, "pages", url.Values{"limit": {strconv.Itoa(limit)}})
}

func drawPages(s *screen, pools []status.Pool) {
	idle := 0
	for _, same := range groupBy(pools, poolState) {
		p := same[0]
		if p.PagesHeld == 0 && len(p.Holders) == 0 {
			idle += len(same)
			continue
		}
		var ranks []string
		for _, other := range same {
			ranks = append(ranks, other.Rank)
		}
		s.gap()
		s.printf("%s %s (%s on %s): %d of %d pages held%s", p.Instance, strings.Join(ranks, " "), p.Role, p.Node, p.PagesHeld, p.PagesTotal, prefixed(", ", quarantined(p.Load)))
		t := newTable("ROOM", "HOLDER", "FOR", "PAGES", "NUMBERS", "REQUEST?", "WHY")
		for _, h := range p.Holders {
			t.add(roomID(h.Room, h.Attempt), h.By, duration(h.Seconds), h.Pages, pageNumbers(h), h.RequestID, h.Why)
		}
		s.table(t, "No room holds them.")
		if p.Omitted > 0 {
			s.printf("Newer holders not shown: %d. Raise --limit to see them.", p.Omitted)
		}
	}
	if len(pools) == 0 {
		s.printf("No engine is attached.")
	} else if idle > 0 {
		s.gap()
		s.printf("No pages are held at %d of %s.", idle, report.Count(len(pools), "engine"))
	}
}

// poolState returns a key for grouping pools. Ranks whose pools differ only in their times get the same key,
// and are printed as one table.
func poolState(p status.Pool) string {
	state := []any{p.Instance, p.Node, p.PagesTotal, p.PagesHeld, p.PagesQuarantined, p.Omitted}
	for _, h := range p.Holders {
		state = append(state, h.Room, h.Attempt, h.By, h.Pages, h.Numbers, h.Why)
	}
	return fmt.Sprintln(state...)
}

// pageNumbers returns the pages of a holder, with spaces at which a long list can wrap.
func pageNumbers(h status.Holder) string { return strings.ReplaceAll(h.Numbers, ",", ", ") }

func quarantined(l status.Load) string {
	if l.PagesQuarantined == 0 {
		return ""
	}
	return fmt.Sprint(report.Count(l.PagesQuarantined, "page"), " quarantined")
}

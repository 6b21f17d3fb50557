package clusterbench

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvferry/cmd/lab/agent"
	"kvferry/internal/report"
)

// usePairs transfers rooms without reporting their times, and then waits for Config.UsedBefore.
func (c *cluster) usePairs(ctx context.Context, _ *Row) error {
	if err := c.measureRooms(ctx, &Row{}); err != nil {
		return err
	}
	return sleep(ctx, c.UsedBefore)
}

// measureRooms transfers two rooms in each of a few idle pairs, one room at a time.
func (c *cluster) measureRooms(ctx context.Context, row *Row) error {
	var took [2][]time.Duration
	for pair := range slices.Chunk(c.members[:min(c.Nodes, pairsTimed*2*c.Ranks)], 2*c.Ranks) {
		for i := range took {
			d, err := c.transfer(ctx, pair)
			if err != nil {
				return err
			}
			took[i] = append(took[i], d)
		}
		last := len(took[0]) - 1
		row.WorstExtraMS = max(row.WorstExtraMS, report.Millis(took[0][last]-took[1][last]))
	}
	median := func(all []time.Duration) float64 {
		slices.Sort(all)
		return report.Millis(report.Percentile(all, 50))
	}
	row.FirstRoomMS, row.NextRoomMS = median(took[0]), median(took[1])
	return nil
}

// transfer returns the time from decode's request to the completion of a room. Prefill submits the whole
// cache first, so no computation hides the time to connect.
func (c *cluster) transfer(ctx context.Context, pair []*member) (took time.Duration, err error) {
	// Use only odd numbers, because the agent chunks odd and even rooms differently.
	prefill, decode, number := pair[:c.Ranks], pair[c.Ranks:], 2*c.rooms+1
	c.rooms++
	ctx, cancel := context.WithTimeout(ctx, 2*c.Timeout)
	defer cancel()
	open := agent.Command{Op: agent.Open, Wait: c.Timeout, Room: number, Prefill: prefill[0].engine.Instance, Tokens: c.Tokens, ReportSubmitted: true}
	for _, m := range prefill {
		if e, err := m.Ask(ctx, open); err != nil {
			return 0, err
		} else if e.Op != agent.Submitted {
			return 0, fmt.Errorf("%s: room %d failed: %s", m.name, number, e.Reason)
		}
	}
	began := agent.Monotonic()
	for _, m := range decode {
		m.Send(open)
	}
	for _, m := range slices.Concat(decode, prefill) {
		e, err := m.Next(ctx)
		switch {
		case err != nil:
			return 0, err
		case !e.OK:
			return 0, fmt.Errorf("%s: room %d failed: %s", m.name, number, e.Reason)
		case e.Wrong.Bytes > 0:
			return 0, fmt.Errorf("%s: room %d has %d wrong bytes", m.name, number, e.Wrong.Bytes)
		}
		took = max(took, e.Done-began)
	}
	return took, nil
}

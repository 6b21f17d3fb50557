package survey

import (
	"context"
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
)

// WatchRoutes calls send with the current routes, then at once when readiness changes, and about once a
// second with fresh load. It returns when send fails or ctx ends.
func (s *Survey) WatchRoutes(ctx context.Context, name string, send func(status.Routes) error) error {
	if _, err := s.members(name); err != nil {
		return err
	}
	return s.routes.watch(ctx, func(r status.Routes) error { return send(routesVia(r, name)) })
}

func (s *Survey) pollRoutes(ctx context.Context, last result, members int) (result, bool) {
	next := s.ask(ctx, last.member, Query{Kind: KindRoutes, Router: true, Hold: last.Digest != "", Digest: last.Digest}, waitFor(members))
	if next.Digest == last.Digest {
		next.Routes = last.Routes
	}
	return next, next.Digest != last.Digest
}

// updateRoutes merges the pairs again only if readiness has changed, since they are the costly part.
func updateRoutes(last status.Routes, all []result, changed bool) status.Routes {
	if changed {
		return mergeRoutes(all)
	}
	last.Instances = instancesOf(all)
	return last
}

// WatchEvents calls send with the last limit events, and then with new ones. It calls send at least
// about once a second, even without events. It returns when send fails or ctx ends.
func (s *Survey) WatchEvents(ctx context.Context, name string, limit int, send func([]status.Event) error) error {
	if _, err := s.members(name); err != nil {
		return err
	}
	var sent map[cluster.Member]uint64
	return s.events.watch(ctx, func(all []result) error {
		all = slices.DeleteFunc(slices.Clone(all), func(r result) bool { return name != "" && r.member.Name != name })
		events := eventsAfter(all, sent)
		if sent == nil {
			events, sent = recentEvents(time.Now(), all, limit), map[cluster.Member]uint64{}
		}
		for _, r := range all { // members that are gone stay in the map, because they return after a partition
			sent[r.member] = max(sent[r.member], lastSequence(r.Events))
		}
		return send(events)
	})
}

func (s *Survey) pollEvents(ctx context.Context, last result, members int) (result, bool) {
	after, limit := lastSequence(last.Events), share(entriesMost, members)
	// The query waits for new events once an event is known. Every node logs its start, so the first answer
	// always has an event.
	next := s.ask(ctx, last.member, Query{Kind: KindEvents, Limit: limit, Hold: after > 0, After: after}, waitFor(members))
	fresh := len(next.Events) > 0
	next.Events = lastOf(append(last.Events, next.Events...), limit) // append is safe: watchers do not read past len(last.Events)
	return next, fresh
}

func lastSequence(events []status.Event) uint64 {
	if len(events) == 0 {
		return 0
	}
	return events[len(events)-1].Sequence
}

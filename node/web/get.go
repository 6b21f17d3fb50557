package web

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"kvferry/actors/observe/status"
)

func (s *Server) limited(next handler) handler {
	return func(w *response, r *http.Request) error {
		if !s.readers.TryAcquire(1) {
			return refuse(http.StatusTooManyRequests, "this node already serves %d requests and streams; ask another node", readersMost)
		}
		defer s.readers.Release(1)
		return next(w, r)
	}
}

func (s *Server) status(r *http.Request) (status.Node, error) {
	ctx, cancel := context.WithTimeoutCause(r.Context(), localWait, fmt.Errorf("the node's actors did not answer within %v", localWait))
	defer cancel()
	return s.config.Node.Status(ctx)
}

// probe serves /healthz or /readyz. Readiness does not depend on engines, because an engine starts only after
// its sidecar, this node, is ready. It does not depend on peers either: if DNS lists only ready nodes as
// seeds, nodes that waited for a peer would never find one.
func (s *Server) probe(readiness bool) handler {
	return func(w *response, r *http.Request) error {
		node, err := s.status(r)
		if err != nil {
			return err
		}
		if readiness && node.Draining {
			return errors.New("the node is draining")
		}
		return w.send("text/plain; charset=utf-8", []byte("ok\n"))
	}
}

func (s *Server) node(w *response, r *http.Request) error {
	node, err := s.namedNode(r)
	node.Hidden = s.guard.hidden(w, r)
	if node.Hidden != "" {
		node.Pairs = hidePairs(node.Pairs)
	}
	return w.result(node, err)
}

func (s *Server) namedNode(r *http.Request) (status.Node, error) {
	if name := r.FormValue("node"); name != "" {
		return s.config.Survey.Node(name)
	}
	return s.status(r)
}

func (s *Server) cluster(w *response, r *http.Request) error {
	cluster, err := s.config.Survey.Cluster(r.FormValue("node"))
	cluster.Hidden = s.guard.hidden(w, r)
	if cluster.Hidden != "" {
		cluster.Pairs = hidePairs(cluster.Pairs)
	}
	return w.result(cluster, err)
}

var roomStates = map[string]status.RoomQuery{"live": {Live: true}, "ended": {Ended: true}, "failed": {Failed: true}, "all": {Live: true, Ended: true}}

func (s *Server) rooms(w *response, r *http.Request) (err error) {
	q, ok := roomStates[cmp.Or(r.FormValue("state"), "live")]
	if !ok {
		return refuse(http.StatusBadRequest, "state: got %q, want live, ended, failed or all", r.FormValue("state"))
	}
	if q.Limit, err = limitOf(r); err != nil {
		return err
	}
	q.ID = r.FormValue("id")
	hidden := s.guard.hidden(w, r)
	if hidden == "" {
		return w.result(s.config.Survey.Rooms(r.FormValue("node"), q))
	}
	q.ID, ok = byNumber(q.ID)
	if !ok {
		return refuse(http.StatusForbidden, "id: got %q, want a room number. %s", r.FormValue("id"), hidden)
	}
	list, err := s.config.Survey.Rooms(r.FormValue("node"), q)
	list.Rooms, list.Hidden = hideRooms(list.Rooms), hidden
	return w.result(list, err)
}

func (s *Server) pages(w *response, r *http.Request) error {
	limit, err := limitOf(r)
	if err != nil {
		return err
	}
	pages, err := s.config.Survey.Pages(r.FormValue("node"), limit)
	pages.Hidden = s.guard.hidden(w, r)
	if pages.Hidden != "" {
		pages.Pools = hidePools(pages.Pools)
	}
	return w.result(pages, err)
}

func (s *Server) events(w *response, r *http.Request) error {
	limit, err := limitOf(r)
	if err != nil {
		return err
	}
	if hidden := s.guard.hidden(w, r); hidden != "" {
		return refuse(http.StatusForbidden, "%s", hidden)
	}
	if !wantsStream(r) {
		return w.result(s.config.Survey.Events(r.FormValue("node"), limit))
	}
	return s.config.Survey.WatchEvents(r.Context(), r.FormValue("node"), limit, func(events []status.Event) error {
		if len(events) == 0 {
			return w.send(typeEvents, []byte(": heartbeat\n\n"))
		}
		for _, e := range events {
			if err := w.event("", e); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *Server) routeList(w *response, r *http.Request) error {
	if !wantsStream(r) {
		return w.result(s.config.Survey.Routes(r.FormValue("node")))
	}
	sent := ""
	return s.config.Survey.WatchRoutes(r.Context(), r.FormValue("node"), func(routes status.Routes) error {
		if routes.Revision != sent {
			sent = routes.Revision
			return w.event("id: "+sent+"\n", routes)
		}
		loads := status.Loads{Revision: sent, Load: map[string]status.Load{}}
		for _, in := range routes.Instances {
			loads.Load[in.Name] = in.Load
		}
		return w.event("event: load\n", loads)
	})
}

func wantsStream(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.Contains(r.Header.Get("Accept"), typeEvents)
}

func limitOf(r *http.Request) (int, error) {
	text := cmp.Or(r.FormValue("limit"), strconv.Itoa(limitDefault))
	limit, err := strconv.Atoi(text)
	if err != nil || limit < 1 || limit > limitMost {
		return 0, refuse(http.StatusBadRequest, "limit: got %q, want 1 to %d", text, limitMost)
	}
	return limit, nil
}

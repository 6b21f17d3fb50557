package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/scheduler"

	"kvferry/node"
)

const (
	activeMost   = 16              // requests at a time; the workers' pools are sized for it
	attemptsMost = 3               // survives a crash of each side
	historyMost  = 20              // requests on the page
	restartDelay = 4 * time.Second // long enough to see that a worker is down
)

// request is a prompt and its progress. The router owns it, and returns it when it has ended.
type request struct {
	ID       uint64     `json:"id"`
	Prompt   string     `json:"prompt"`
	Tokens   uint64     `json:"tokens"`
	State    string     `json:"state"` // queued, prefill, decode, done or failed
	Answer   string     `json:"answer"`
	Attempts []*attempt `json:"attempts"`

	ctx    context.Context // ends when the client is gone
	crash  string          // the role of the worker to crash, once
	client *actor.PID
}

type attempt struct {
	Prefill   string `json:"prefill"`
	Decode    string `json:"decode"`
	Prefilled uint64 `json:"prefilled"` // tokens
	Bytes     uint64 `json:"bytes"`
	Error     string `json:"error,omitempty"`

	cancel context.CancelFunc
}

func (q *request) running() bool  { return q.State == "prefill" || q.State == "decode" }
func (q *request) ended() bool    { return q.State == "done" || q.State == "failed" }
func (q *request) last() *attempt { return q.Attempts[len(q.Attempts)-1] }

// slot is the router's record of a worker. It outlasts the worker's crashes.
type slot struct {
	Role string `json:"role"`
	Up   bool   `json:"up"`
	Jobs int    `json:"jobs"`

	pid *actor.PID
}

// Messages to the router, besides *request and the reports of workers.
type (
	getState struct{} // answered with JSON
	spawn    struct{ name string }
)

// router is the actor that assigns requests to workers, which are its children. It never sees a cache.
type router struct {
	Workers  map[string]*slot `json:"workers"`
	Requests []*request       `json:"requests"`

	seed    string
	layouts layouts
	lastID  uint64
	active  int
}

func routerProps(seed string, layouts layouts) *actor.Props {
	stop := actor.NewOneForOneStrategy(0, 0, func(any) actor.Directive { return actor.StopDirective })
	return actor.PropsFromProducer(func() actor.Actor {
		return &router{seed: seed, layouts: layouts, Workers: map[string]*slot{
			"prefill-1": {Role: "prefill"}, "prefill-2": {Role: "prefill"},
			"decode-1": {Role: "decode"}, "decode-2": {Role: "decode"},
		}}
	}, actor.WithSupervisor(stop))
}

// Receive updates the state, and then starts the requests that can run.
func (r *router) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		for name := range r.Workers {
			c.Send(c.Self(), spawn{name})
		}
	case spawn:
		role := r.Workers[m.name].Role
		w := &worker{name: m.name, role: role, config: nodeConfig(m.name, r.seed), layout: r.layouts[role]}
		r.Workers[m.name].pid = c.Spawn(actor.PropsFromFunc(w.Receive))
	case ready:
		r.Workers[m.name].Up = r.Workers[m.name].pid != nil
	case *actor.Terminated:
		r.replace(c, m.Who)
	case *request:
		r.admit(c, m)
	case prefilled:
		if q := r.find(m.ticket); q != nil {
			q.last().Prefilled = m.tokens
			if 2*m.tokens >= q.Tokens {
				r.injectCrash(c, q, q.last().Prefill)
			}
		}
	case generated:
		if q := r.find(m.ticket); q != nil {
			q.State, q.Answer = "decode", strings.TrimSpace(q.Answer+" "+m.word)
			r.injectCrash(c, q, q.last().Decode)
		}
	case finished:
		if q := r.find(m.ticket); q != nil {
			q.last().Bytes = m.bytes
			r.endAttempt(c, q, m.err)
		}
	case getState:
		state, _ := json.Marshal(r) // these types always encode
		c.Respond(json.RawMessage(state))
	}
	for _, q := range r.Requests {
		if q.State == "queued" {
			r.startAttempt(c, q)
		}
	}
}

// admit queues a request, or refuses it if too many are active.
func (r *router) admit(c actor.Context, q *request) {
	if r.active == activeMost {
		c.Respond(fmt.Errorf("busy with %d requests; try again later", activeMost))
		return
	}
	if i := slices.IndexFunc(r.Requests, (*request).ended); i >= 0 && len(r.Requests) >= historyMost {
		r.Requests = slices.Delete(r.Requests, i, i+1)
	}
	r.active++
	r.lastID++
	q.ID, q.State, q.client = r.lastID, "queued", c.Sender()
	r.Requests = append(r.Requests, q)
}

// startAttempt sends the same ticket to a worker of each role, if both are up. Either may get it first.
func (r *router) startAttempt(c actor.Context, q *request) {
	prefill, decode := r.pick("prefill"), r.pick("decode")
	if prefill == "" || decode == "" {
		return
	}
	ctx, cancel := context.WithCancel(q.ctx)
	q.State, q.Attempts = "prefill", append(q.Attempts, &attempt{Prefill: prefill, Decode: decode, cancel: cancel})
	t := ticket{room: q.ID, attempt: uint32(len(q.Attempts))}
	c.Send(r.Workers[prefill].pid, prefillJob{t, ctx, q.Prompt})
	c.Send(r.Workers[decode].pid, decodeJob{t, ctx, prefill, q.Tokens})
	r.Workers[prefill].Jobs++
	r.Workers[decode].Jobs++
}

// pick returns the worker of a role that has had the fewest jobs, or "" if none is up.
func (r *router) pick(role string) (best string) {
	for name, w := range r.Workers {
		if w.Up && w.Role == role && (best == "" || w.Jobs < r.Workers[best].Jobs) {
			best = name
		}
	}
	return best
}

// find returns the request of a ticket, or nil if that attempt is over.
func (r *router) find(t ticket) *request {
	for _, q := range r.Requests {
		if q.ID == t.room && len(q.Attempts) == int(t.attempt) && q.running() {
			return q
		}
	}
	return nil
}

// endAttempt answers the client, or queues the request for another attempt.
func (r *router) endAttempt(c actor.Context, q *request, err error) {
	q.last().cancel()
	q.State = "done"
	if err != nil {
		q.State, q.Answer, q.last().Error = "failed", "", err.Error()
		permanent := errors.Is(err, node.ErrInvalid) || q.ctx.Err() != nil
		if !permanent && len(q.Attempts) < attemptsMost {
			q.State = "queued"
			return
		}
	}
	r.active--
	c.Send(q.client, q)
}

// replace schedules the replacement of a stopped worker, and fails the running attempts if it was their
// decode worker. If a prefill worker stops, KVFerry itself reports the failure to the decode worker.
func (r *router) replace(c actor.Context, stopped *actor.PID) {
	for name, w := range r.Workers {
		if !stopped.Equal(w.pid) {
			continue
		}
		w.Up, w.pid = false, nil
		scheduler.NewTimerScheduler(c.ActorSystem().Root).SendOnce(restartDelay, c.Self(), spawn{name})
		for _, q := range r.Requests {
			if q.running() && q.last().Decode == name {
				r.endAttempt(c, q, fmt.Errorf("%s has stopped", name))
			}
		}
	}
}

// injectCrash crashes a worker if the request asks for that.
func (r *router) injectCrash(c actor.Context, q *request, name string) {
	if w := r.Workers[name]; w.Up && w.Role == q.crash {
		q.crash, w.Up = "", false
		c.Send(w.pid, crash{})
	}
}

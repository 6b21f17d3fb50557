package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/cmd/lab/named"
	"kvferry/cmd/lab/pattern"
	"kvferry/messages"
	"kvferry/node"
)

// stopWait bounds each of the two steps of a stop: ending the open rooms, and detaching.
const stopWait = 10 * time.Second

var errStopping = errors.New("the node is stopping")

// server executes commands, one at a time, on the goroutine that called Serve.
type server struct {
	host     Host
	probe    *Probe
	log      *zap.Logger
	commands chan *Command

	// Set by Attach.
	spec   EngineSpec
	engine *Engine
	cache  *pattern.Cache
	guard  *pattern.Guard // nil for prefill and benchmark engines

	freezing atomic.Bool // a Freeze waits for a copy

	queue   chan *room     // rooms that wait to be opened
	running sync.WaitGroup // openRooms and one goroutine per room
	roomsMu sync.Mutex     // guards rooms and room.opened
	rooms   map[messages.RoomID]*room

	outMu sync.Mutex
	out   *json.Encoder
}

// Serve reads commands from in and writes events to out. It returns nil after Stop, at the end of in, or
// when ctx is canceled. It returns an error if a command or the node fails. probe may be nil; Echo and loops
// that count messages then fail.
func Serve(ctx context.Context, host Host, probe *Probe, in io.Reader, out io.Writer, log *zap.Logger) error {
	s := &server{
		host: host, probe: probe, log: log, commands: make(chan *Command), out: json.NewEncoder(out),
		queue: make(chan *room, roomQueue), rooms: make(map[messages.RoomID]*room),
	}
	// Rooms have their own context, so that they can still end cleanly after the input is closed.
	rooms, abandonRooms := context.WithCancelCause(ctx)
	s.running.Go(func() { s.openRooms(rooms) })
	input, endInput := context.WithCancelCause(ctx)
	defer endInput(nil)
	go func() { endInput(s.read(input, in)) }()

	ready := Event{Op: Ready, Gossip: host.GossipAddress(), HTTP: host.HTTPAddress()}
	if probe != nil {
		ready.Remoting = probe.remote.Address()
	}
	s.emit(ready)
	err := s.run(input)
	if ctx.Err() != nil || context.Cause(input) == io.EOF && errors.Is(err, io.EOF) {
		err = nil
	}
	if err != nil {
		s.emit(Event{Op: Failed, Error: err.Error()})
	}
	s.endRooms(abandonRooms)
	if s.engine != nil && host.Err() == nil {
		detach, cancel := context.WithTimeout(context.Background(), stopWait)
		defer cancel()
		err = errors.Join(err, s.engine.Detach(detach))
	}
	if err != nil {
		return err // a peer may still write to the memory, so it stays mapped
	}
	s.emit(Event{Op: Stop, Wrong: s.sweep()})
	if s.engine == nil {
		return nil
	}
	return s.cache.Close()
}

// read forwards commands until the input ends. It may outlive Serve, because a read from
// standard input cannot be interrupted.
func (s *server) read(ctx context.Context, in io.Reader) error {
	decoder := json.NewDecoder(in)
	decoder.DisallowUnknownFields()
	for {
		c := new(Command)
		if err := decoder.Decode(c); err == io.EOF {
			return err
		} else if err != nil {
			return fmt.Errorf("read a command: %w", err)
		}
		select {
		case s.commands <- c:
		case <-ctx.Done():
			return nil
		}
	}
}

// next waits for the next command.
func (s *server) next(ctx context.Context) (*Command, error) {
	select {
	case c := <-s.commands:
		return c, nil
	case <-s.host.Done():
		return nil, cmp.Or(s.host.Err(), errStopping)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (s *server) run(ctx context.Context) error {
	for {
		c, err := s.next(ctx)
		if err != nil || c.Op == Stop {
			return err
		}
		if err := s.execute(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", c.Op, err)
		}
	}
}

func (s *server) execute(ctx context.Context, c *Command) (err error) {
	if c.Op != Attach && c.Op != Meet && s.engine == nil {
		return errors.New("no engine is attached")
	}
	if (c.Load.Count || c.Op == Echo) && s.probe == nil {
		return errors.New("the node has no probe: start it with --drive-probe")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, c.Wait, fmt.Errorf("timed out after %v", c.Wait))
	defer cancel()
	e := Event{Op: c.Op}
	switch c.Op {
	case Open:
		return s.enqueue(c)
	case Abort:
		s.abort(c)
		return nil
	case Freeze:
		s.freezing.Store(true)
		return nil
	case Attach:
		err = s.attach(ctx, c.Engine)
	case Meet:
		err = awaitMembers(ctx, s.host, c.Members)
	case Pair:
		err = s.pair(ctx, c.Peers)
	case Stat:
		s.stat(&e)
	case RunLoop:
		e.Measured, err = s.runLoop(ctx, c)
	case Echo:
		e.Measured, err = s.probe.echo(ctx, c.EchoTo, c.Load)
	case Usage:
		e.Measured.CPU = CPUTime()
	default:
		err = errors.New("unknown command")
	}
	if err == nil {
		s.emit(e)
	}
	return err
}

func (s *server) attach(ctx context.Context, spec EngineSpec) (err error) {
	switch {
	case s.engine != nil:
		return errors.New("an engine is already attached")
	case spec.Deployment == nil:
		return errors.New("the deployment is missing")
	case spec.Role != Prefill && spec.Role != Decode:
		return fmt.Errorf("role is %q, want prefill or decode", spec.Role)
	}
	layout, reasons := spec.Deployment.Instance(spec.Pages)
	if len(reasons) > 0 {
		return reasons[0]
	}
	if s.cache, err = pattern.NewCache(spec.Instance, layout, spec.Rank); err != nil {
		return err
	}
	s.spec = spec
	if spec.Role == Decode && spec.LoopRooms == 0 {
		s.guard = pattern.NewGuard(s.cache)
	}
	config := node.EngineConfig{
		Instance: spec.Instance, Rank: spec.Rank, Layout: layout, Memory: s.cache.Memory,
		// On a busy machine a decode engine may stall. A StalledShare of 100 lets the requests for that
		// engine wait at prefill; a lower share could fail them.
		Limits: actors.EngineLimits{Rooms: spec.LoopRooms, Waiting: spec.LoopRooms, UnopenedRooms: spec.LoopRooms, StalledShare: 100},
	}
	if spec.OwnPages || spec.Ring {
		config.OwnPages = &node.OwnPages{}
	}
	var ring named.Ring
	if spec.Ring { // it lasts as long as the process
		ring.SlotBytes = ringSlotBytes
		if spec.Links != nil || spec.HostOutbox {
			ring.GPU = &named.GPU{Links: spec.Links, HostOutbox: spec.HostOutbox, Copying: s.copying}
		}
		if ring.Memory, err = node.NewMemory(spec.Instance+"-ring", ringSlots*ringSlotBytes); err != nil {
			return err
		}
	}
	s.engine, err = s.host.Attach(ctx, spec.Role, config, ring)
	if err == nil && spec.Scatter {
		err = s.scatter(ctx)
	}
	return err
}

// The ring of an engine is smaller than a real one, because one host runs many.
const (
	ringSlots     = 8
	ringSlotBytes = 2 << 20
)

// scatter occupies every second page of the pool. It opens and aborts a one-page room for each
// page, and then frees every second room. An aborted room keeps its page until it is freed.
func (s *server) scatter(ctx context.Context) error {
	// These room numbers are higher than any that a benchmark Loop uses. Each role has its own range,
	// because an abort also ends the room with the same number at the other side.
	firstRoom := uint64(1 << 40)
	if s.spec.Role == Decode {
		firstRoom *= 2
	}
	var spare []Room // freed last; otherwise the next room would take the freed page
	for i := range uint64(s.spec.Pages) {
		r, err := s.engine.Open(ctx, node.ReceiveRequest{Room: firstRoom + i, Prefill: Prefill, Length: uint64(s.spec.Deployment.PageTokens)})
		if err != nil {
			return err
		}
		r.Abort("the room only reserves a page")
		if _, err := r.Wait(ctx); err != nil {
			return err
		}
		if i%2 == 1 {
			spare = append(spare, r)
		}
	}
	for _, r := range spare {
		r.Free()
	}
	return nil
}

func (s *server) pair(ctx context.Context, peers []string) error {
	for _, peer := range peers {
		prefill, decode := s.spec.Instance, peer
		if s.spec.Role == Decode {
			prefill, decode = decode, prefill
		}
		if err := s.host.WaitPaired(ctx, prefill, decode); err != nil {
			return err
		}
	}
	return nil
}

// stat reports the resources in use, for tests that look for leaks.
func (s *server) stat(e *Event) {
	s.roomsMu.Lock()
	e.OpenRooms = len(s.rooms)
	s.roomsMu.Unlock()
	if e.OpenRooms == 0 { // no room can open before the next command
		e.Wrong = s.sweep()
	}
	debug.FreeOSMemory()
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	e.Goroutines, e.Heap, e.Members = runtime.NumGoroutine(), heap[0].Value.Uint64(), len(s.host.Members())
}

func (s *server) sweep() pattern.Damage {
	if s.guard == nil {
		return pattern.Damage{}
	}
	return s.guard.Sweep()
}

// emit writes an event. A write error is only logged: if the parent is gone, the input ends too.
func (s *server) emit(e Event) {
	s.outMu.Lock()
	defer s.outMu.Unlock()
	if err := s.out.Encode(e); err != nil {
		s.log.Warn("cannot write an event to the parent", zap.String("event", string(e.Op)), zap.Error(err))
	}
}

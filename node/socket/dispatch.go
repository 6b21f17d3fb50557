package socket

import (
	"errors"
	"fmt"
	"net"
	"os"

	"go.uber.org/zap"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket/api"
)

// take forwards a call to the engine's actor. It returns an error, which ends the connection, if the call
// does not identify a room, or if it reuses the handle of an open room to begin another.
func (c *connection) take(m *api.ToNode, files []*os.File) error {
	if answer := m.GetMapped(); answer != nil {
		c.engine.Send(c.mapped(answer, files))
		return nil
	}
	if len(files) > 0 {
		return errors.New("malformed call: got descriptors, want them only with attach and mapped")
	}
	if call := readUnanswered(m); call != nil {
		c.engine.Send(call)
		return nil
	}
	if m.GetGoodbye() != nil {
		c.goodbye()
		return nil
	}
	if r := m.GetReach(); r != nil {
		return c.reach(engine.Reach{Join: r.GetJoin(), Listen: r.GetListen()})
	}
	call, h, err := c.calls.read(m)
	if h == 0 {
		return fmt.Errorf("malformed call: %w", err)
	}
	switch call := call.(type) {
	case engine.Open:
		return c.begin(call, h, nil, call.Room, engine.Prefill{}, err)
	case engine.Receive:
		// If pages are missing, the actor refuses the call and the room holds nothing.
		holds, _ := engine.Holds(c.calls.pools, c.calls.slots, call)
		return c.begin(call, h, holds, call.Room, call.Prefill, err)
	case engine.Watch:
		return c.begin(call, h, nil, call.Room, call.Prefill, err)
	case engine.Chunk:
		if c.Role != messages.Role_ROLE_PREFILL || !c.extend(h, call.Pages) {
			return nil // decode has no chunks, or the room has already ended
		}
		if err != nil {
			c.engine.Send(engine.Abort{Handle: h, Reason: malformed(err)})
			return nil
		}
	}
	c.engine.Send(call)
	return nil
}

// reach forwards the only Reach of a connection.
func (c *connection) reach(r engine.Reach) error {
	for _, address := range []string{r.Join, r.Listen} {
		if address != "" && !isAddress(address) {
			return fmt.Errorf("malformed call: reach: got %q, want host:port", messages.CutText(address, addressBytesMax))
		}
	}
	if c.reached {
		return errors.New("malformed call: a second reach on one connection")
	}
	c.reached = true
	c.engine.Send(r)
	return nil
}

func malformed(err error) string {
	return messages.CutText("malformed call: "+err.Error(), reasonBytesMax)
}

// begin forwards the first call of a room. If the call is malformed, it fails the room and sends an abort,
// because the other side may be waiting.
func (c *connection) begin(call engine.Call, h engine.Handle, pages []kv.PoolTable, room uint64, from engine.Prefill, err error) error {
	c.mu.Lock()
	twice := c.open.has(h)
	if !twice && err == nil {
		c.open.begin(h, pages)
	}
	c.mu.Unlock()
	switch {
	case twice:
		return fmt.Errorf("malformed call: handle %d names an open room already: handles must not be reused", h)
	case err == nil:
		c.engine.Send(call)
		return nil
	}
	why := malformed(err)
	c.server.log.Warn("room refused", zap.Stringer("engine", c.engine.ID()), zap.Uint64("handle", uint64(h)), zap.Error(err))
	if room != 0 {
		c.engine.Send(engine.Abort{Handle: h, Reason: why, Room: room, Prefill: from})
	}
	c.notify(engine.Failed{Handle: h, Cause: messages.NewCause(messages.CauseKind_CAUSE_PROTOCOL, why, c.engine.ID().String())})
	c.notify(engine.Quiet{Handle: h})
	return nil
}

// extend adds pages to a room, and reports whether the room is open.
func (c *connection) extend(h engine.Handle, pages []kv.PoolTable) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.open.by[h]
	if r != nil {
		r.pages = append(r.pages, pages...)
	}
	return r != nil
}

// notify queues a notification for the engine. It does not block.
func (c *connection) notify(w engine.Notice) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch w := w.(type) {
	case engine.Complete:
		c.open.end(w.Handle)
	case engine.Quiet:
		c.open.end(w.Handle)
	case engine.Begun:
		c.open.end(w.Handle)
	case engine.Map:
		if w.Outbox == nil {
			c.making[w.ID] = true
		} else if len(w.Outbox.GetHandle()) == 0 {
			go c.mapByDescriptor(w)
			return
		}
	case engine.Unmap:
		c.takeBackLocked(w.ID)
	case engine.Broken:
		c.endLocked(errors.New(w.Why))
		return
	}
	if err := c.sends.Put(Notification(w)); err != nil && !errors.Is(err, net.ErrClosed) {
		c.endLocked(fmt.Errorf("cannot notify the engine: %w", err))
	}
}

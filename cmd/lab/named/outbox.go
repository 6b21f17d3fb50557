package named

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strings"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// OutboxName begins the name of an outbox's memfd. The ID of the process that has made it follows.
const OutboxName = "outbox-of-"

// GPU gives an engine with a ring outboxes. Each is a memfd, which lives on while another process maps it. Its handle is
// its path in /proc.
type GPU struct {
	Links      *messages.GpuLinks
	HostOutbox bool

	// Driver, unless nil, is called before each Map. It may refuse or hang.
	Driver func(engine.Map) error

	// Copying, unless nil, is called before each copy into or from an outbox.
	Copying func(slot []byte)

	// Summing, unless nil, is called before each sum.
	Summing func()
}

// Outboxes returns how many outboxes the engine has made or mapped, and still holds.
func (e *Engine) Outboxes() int {
	e.copier.mu.Lock()
	defer e.copier.mu.Unlock()
	return len(e.copier.outboxes)
}

// onMap runs in a goroutine of its own, so that no order waits for the driver.
func (c *copier) onMap(m engine.Map) {
	var err error
	if c.gpu.Driver != nil {
		err = c.gpu.Driver(m)
	}
	answer := engine.Mapped{ID: m.ID}
	var memory *rdma.Memory
	if err == nil && m.Outbox == nil {
		memory, answer.Outbox, err = c.newOutbox(m.Fabric)
	} else if err == nil {
		memory, err = openOutbox(m.Outbox)
	}
	c.mu.Lock()
	if err != nil {
		answer.Error = err.Error()
	} else if c.outboxes == nil {
		_ = memory.Close()
	} else {
		c.outboxes[m.ID] = memory
	}
	c.mu.Unlock()
	c.engine.attached.Send(answer)
}

func (c *copier) newOutbox(fabric bool) (*rdma.Memory, *messages.Outbox, error) {
	m, err := rdma.NewMemory(fmt.Sprint(OutboxName, os.Getpid()), c.ring.Len()+ring.TagBytes)
	if err != nil {
		return nil, nil, err
	}
	_, _ = rand.Read(m.Bytes()[c.ring.Len():]) // never fails
	handle := fmt.Appendf(nil, "/proc/%d/fd/%d", os.Getpid(), m.File().Fd())
	return m, &messages.Outbox{Name: nameOf(m), Bytes: m.Len(), Slots: uint32(c.ring.Len() / c.slotBytes), Handle: handle, Fabric: fabric}, nil
}

func nameOf(outbox *rdma.Memory) []byte {
	name := sha256.Sum256(outbox.Bytes()[outbox.Len()-ring.TagBytes:])
	return name[:]
}

var errStale = errors.New("the handle is of an outbox that is gone")

func openOutbox(o *messages.Outbox) (*rdma.Memory, error) {
	if target, _ := os.Readlink(string(o.GetHandle())); !strings.Contains(target, OutboxName) {
		return nil, errStale
	}
	file, err := os.OpenFile(string(o.GetHandle()), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	m, err := rdma.MapMemory("outbox", file)
	if err == nil && (m.Len() != o.GetBytes() || !bytes.Equal(nameOf(m), o.GetName())) {
		return nil, errors.Join(errStale, m.Close())
	}
	return m, err
}

// slotsOf returns the memory that has an order's slot, or nil if it is not mapped.
func (c *copier) slotsOf(o engine.Order) *rdma.Memory {
	if o.Outbox == 0 {
		return c.ring
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.outboxes[o.Outbox]
}

func (c *copier) unmap(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.outboxes[id]; m != nil {
		_ = m.Close()
		delete(c.outboxes, id)
	}
}

// unmapAll ends the engine's use of outboxes, after its open orders.
func (c *copier) unmapAll() {
	c.later(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, m := range c.outboxes {
			_ = m.Close()
		}
		c.outboxes = nil
	})
}

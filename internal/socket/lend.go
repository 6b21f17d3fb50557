package socket

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"kvferry/internal/engine"
	"kvferry/internal/paths"
	"kvferry/internal/socket/api"
	"kvferry/messages"
)

// This file takes the descriptor of an outbox from a prefill engine to a decode engine of the same host. Prefill's node lends
// it at an abstract socket, to its own user only. Decode's node borrows it, and passes it on with the Map. An open descriptor
// keeps the memory alive, so each node closes its own as soon as it can.

// links checks what an engine says of its GPU.
func (r *refusal) links(l *api.GpuLinks) *messages.GpuLinks {
	if l == nil {
		return nil
	}
	r.most("ring.links.id: bytes", len(l.GetId()), paths.NameBytesMost)
	r.most("ring.links.domain: bytes", len(l.GetDomain()), paths.NameBytesMost)
	if r.most("ring.links.linked", len(l.GetLinked()), paths.LinkedMost) {
		for i, id := range l.GetLinked() {
			if len(id) < 1 || len(id) > paths.NameBytesMost {
				r.add(fmt.Sprintf("ring.links.linked[%d]", i), fmt.Sprintf("%d bytes long", len(id)), fmt.Sprintf("1 to %d", paths.NameBytesMost), "")
			}
		}
	}
	return &messages.GpuLinks{Id: l.GetId(), Linked: l.GetLinked(), Domain: l.GetDomain(), Unknown: messages.CutText(l.GetUnknown(), paths.WhyBytesMost)}
}

// mapped decodes the answer to a Map, and lends the descriptor of a new outbox. The caller keeps ownership of files.
func (c *connection) mapped(m *api.Mapped, files []*os.File) engine.Mapped {
	c.mu.Lock()
	defer c.mu.Unlock()
	answer, o, asked := engine.Mapped{ID: m.GetId(), Error: m.GetError(), Code: m.GetCode()}, m.GetOutbox(), c.making[m.GetId()]
	delete(c.making, answer.ID)
	if !asked || answer.Error != "" {
		return answer
	}
	answer.Outbox = &messages.Outbox{Name: o.GetName(), Bytes: o.GetBytes(), Slots: o.GetSlots(), Handle: o.GetHandle(), Fabric: o.GetFabric(), Kept: o.GetKept()}
	if len(o.GetHandle()) > 0 {
		return answer
	}
	l, err := lend(files)
	if err != nil {
		answer.Error = fmt.Sprintf("its node cannot pass on the descriptor: %v", err)
		_ = c.outbox.Put(Notification(engine.Unmap{ID: answer.ID})) // if that fails, the attachment ends, and so does the outbox
		return answer
	}
	c.lent[answer.ID], answer.Outbox.Socket = l, l.name
	return answer
}

func (c *connection) takeBackLocked(id uint64) {
	if l := c.lent[id]; l != nil {
		_ = l.Close()
		delete(c.lent, id)
	}
}

func (c *connection) stopLending() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.lent {
		c.takeBackLocked(id)
	}
}

// mapByDescriptor sends a Map with its descriptor, or answers it if there is none to be had.
func (c *connection) mapByDescriptor(m engine.Map) {
	file, err := borrow(m.Outbox.GetSocket())
	if err == nil {
		_, err = c.outbox.PutFile(Notification(m), file)
	}
	<-c.ready
	if err != nil && c.engine != nil {
		c.engine.Send(engine.Mapped{ID: m.ID, Error: fmt.Sprintf("its node got no descriptor from prefill's, with which it must share a network namespace and a user: %v", err)})
	}
}

// lender gives a descriptor to each process of this user that connects.
type lender struct {
	*net.UnixListener
	name []byte
}

func lenderAt(name []byte) string { return fmt.Sprintf("@kvferry-outbox-%x", name) }

// lend lends a duplicate of the only file, until the lender is closed.
func lend(files []*os.File) (*lender, error) {
	if len(files) != 1 {
		return nil, fmt.Errorf("got %d descriptors and no handle, want one of them", len(files))
	}
	file, err := duplicate(files[0])
	if err != nil {
		return nil, err
	}
	l := &lender{name: make([]byte, lenderBytes)}
	_, _ = rand.Read(l.name) // never fails
	if l.UnixListener, err = net.ListenUnix("unix", &net.UnixAddr{Name: lenderAt(l.name), Net: "unix"}); err != nil {
		_ = file.Close()
		return nil, err
	}
	go l.serve(file)
	return l, nil
}

func (l *lender) serve(file *os.File) {
	defer file.Close()
	for {
		conn, err := l.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		if checkOwnUser(conn) == nil {
			_ = WriteFrame(conn, &api.Outbox{}, file) // a new socket has space, and the borrower reports a failure
		}
		_ = conn.Close()
	}
}

// borrow gets the descriptor of a lender.
func borrow(name []byte) (*os.File, error) {
	if len(name) != lenderBytes {
		return nil, fmt.Errorf("socket of the outbox: got %d bytes, want %d", len(name), lenderBytes)
	}
	dialed, err := net.DialTimeout("unix", lenderAt(name), borrowWait)
	if err != nil {
		return nil, err
	}
	conn := dialed.(*net.UnixConn)
	defer conn.Close()
	if err := errors.Join(checkOwnUser(conn), conn.SetReadDeadline(time.Now().Add(borrowWait))); err != nil {
		return nil, err
	}
	files, err := NewFrameReader(conn, 0).Read(&api.Outbox{}, 1)
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, errors.New("got no descriptor, want one")
	}
	return files[0], nil
}

func checkOwnUser(conn *net.UnixConn) error {
	peer, err := peerOf(conn)
	if err == nil && int(peer.Uid) != os.Geteuid() {
		err = fmt.Errorf("got a process of user %d, want %d", peer.Uid, os.Geteuid())
	}
	return err
}

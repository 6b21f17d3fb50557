package socket

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/engine"
)

// fileID identifies a memfd across descriptors and processes. A region is a whole memfd, so two regions
// overlap exactly if their IDs are equal. Device memory is identified by its process and address, because
// each export creates a new file.
type fileID struct {
	device, inode uint64
	offset        uint64 // in a dma-buf
	process       int32
}

// files returns the ID of each region. process is the engine's process ID, or 0 if it is unknown.
func (a *Attachment) files(process int32) ([]fileID, error) {
	var r refusal
	all := make([]fileID, len(a.Memory))
	for i, m := range a.Memory {
		var st unix.Stat_t
		if err := unix.Fstat(int(m.File().Fd()), &st); err != nil {
			return nil, fmt.Errorf("stat region %d: %w", i, err)
		}
		all[i] = fileID{device: uint64(st.Dev), inode: st.Ino}
		if d := m.Device(); d != nil && process != 0 {
			all[i] = fileID{inode: d.Addr, process: process}
		} else if d != nil {
			all[i].offset = d.Offset
		}
		if first := slices.Index(all[:i], all[i]); first >= 0 {
			r.add(fmt.Sprintf("regions[%d]", i), fmt.Sprintf("the memory of regions[%d]", first), "memory of its own", "")
		}
	}
	return all, r.err()
}

// inherited holds the open rooms of an earlier attachment of the same memory.
type inherited struct {
	from  *connection
	rooms []engine.Held
}

// claim makes a connection the owner of its memory. While rooms of a closed connection may still access
// that memory, only the same engine can claim it.
func (s *Server) claim(ctx context.Context, c *connection) error {
	deadline := time.NewTimer(ownerWait)
	defer deadline.Stop()
	for {
		over, err := s.tryClaim(c)
		if err == nil {
			return nil
		}
		select {
		case <-over:
		case <-deadline.C:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// tryClaim makes one attempt. On error, the channel is closed when another attempt may succeed.
func (s *Server) tryClaim(c *connection) (over <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var before []inherited
	for _, o := range s.owners {
		i := slices.IndexFunc(c.files, func(f fileID) bool { return slices.Contains(o.files, f) })
		if i < 0 || c.BothRoles && o.BothRoles && c.Role != o.Role {
			continue
		}
		var r refusal
		want := "memory that no other engine has attached"
		switch {
		case !isClosed(o.ended):
			r.add(fmt.Sprintf("regions[%d]", i), "memory of "+o.name, want, "%s cannot attach it", c.name)
			return o.ended, r.err()
		case c.SlotBytes > 0 && slices.Contains(o.files, c.files[len(c.files)-1]), // a peer may still write into an earlier attachment's ring
			!c.continues(o):
			r.add(fmt.Sprintf("regions[%d]", i), "memory that rooms of "+o.name+" may still touch", want, "%s cannot attach it yet", c.name)
			return o.quiet, r.err()
		}
		o.mu.Lock()
		before = append(before, inherited{o, o.open.all()})
		o.mu.Unlock()
	}
	c.before = before
	for _, b := range before {
		c.Held = append(c.Held, b.rooms...)
	}
	s.owners = append(s.owners, c)
	return nil, nil
}

// earlier returns the quiet channels of the attachments whose rooms c has inherited.
func (s *Server) earlier(c *connection) (quiet []<-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, b := range c.before {
		quiet = append(quiet, b.from.quiet)
	}
	return quiet
}

// continues reports whether c is the same engine as o, so that their page numbers refer to the same bytes.
func (c *connection) continues(o *connection) bool {
	return c.Role == o.Role && c.Instance == o.Instance && c.Rank == o.Rank && slices.Equal(c.cacheFiles(), o.cacheFiles()) &&
		bytes.Equal(c.Layout.AppendCanonical(nil), o.Layout.AppendCanonical(nil))
}

// cacheFiles returns the files without the ring, which is new for each attachment.
func (c *connection) cacheFiles() []fileID {
	if c.SlotBytes > 0 {
		return c.files[:len(c.files)-1]
	}
	return c.files
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// release ends a quiet connection's ownership of its memory, and notifies the engine if it has reattached.
func (s *Server) release(c *connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.owners = slices.DeleteFunc(s.owners, func(o *connection) bool { return o == c })
	close(c.quiet)
	for _, o := range s.owners {
		if o.welcomed {
			o.freeLocked()
		}
	}
}

// freeLocked frees the rooms of earlier attachments that have become quiet.
func (c *connection) freeLocked() {
	c.before = slices.DeleteFunc(c.before, func(b inherited) bool {
		if !isClosed(b.from.quiet) {
			return false
		}
		for _, r := range b.rooms {
			c.engine.Send(engine.Freed{Handle: r.Handle})
		}
		return true
	})
}

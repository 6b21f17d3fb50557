package socket

import (
	"context"
	"sync"
	"time"

	"kvferry/node/socket/api"
	"kvferry/transport/rdma"
)

// attach attaches the engine to the host, and meanwhile reports the progress of its registration.
func (c *connection) attach(ctx context.Context) (Engine, error) {
	if c.Progress {
		attached := make(chan struct{})
		var reporting sync.WaitGroup
		reporting.Go(func() { c.reportProgress(attached) })
		defer reporting.Wait()
		defer close(attached)
	}
	return c.server.host.Attach(ctx, c.Attachment, c.notify)
}

// reportProgress sends Registering until attached is closed. It is silent while the node waits for anything but a
// registration, so that the engine's time-out applies to that.
func (c *connection) reportProgress(attached <-chan struct{}) {
	tick := time.NewTicker(progressEvery)
	defer tick.Stop()
	for {
		select {
		case <-attached:
			return
		case <-tick.C:
		}
		m := progress(c.Memory)
		if m == nil {
			continue
		}
		_ = c.conn.SetWriteDeadline(time.Now().Add(firstMessageWait)) // if the connection is closed, so fails the write
		if err := WriteFrame(c.conn, &api.ToEngine{Body: &api.ToEngine_Registering{Registering: m}}); err != nil {
			c.end(err)
			return
		}
	}
}

// progress returns how far memory is registered, or nil if no registration is running.
func progress(memory []*rdma.Memory) *api.Registering {
	m, running := &api.Registering{}, false
	for _, region := range memory {
		done, own := region.Progress()
		m.Done, m.Total, running = m.Done+done, m.Total+region.Len(), running || own
	}
	if !running {
		return nil
	}
	return m
}

package remoting

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// door counts operations in progress, and can refuse further ones.
type door struct {
	mu     sync.Mutex
	isShut bool
	inside int
	empty  chan struct{} // closed once the door is shut and all operations have ended
}

func newDoor() *door { return &door{empty: make(chan struct{})} }

// enter begins an operation, which leave ends. It returns false after shut. Calls may nest.
func (d *door) enter() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isShut {
		return false
	}
	d.inside++
	return true
}

func (d *door) leave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inside--
	if d.isShut && d.inside == 0 {
		close(d.empty)
	}
}

// shut refuses further operations. Call it only once.
func (d *door) shut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isShut = true
	if d.inside == 0 {
		close(d.empty)
	}
}

// wait returns when the door is shut and all operations have ended.
func (d *door) wait() { <-d.empty }

// lines tracks outgoing streams, so that they can be canceled at the gRPC level. The framework cannot close
// a connection that is being opened: if the peer is reported down meanwhile, it opens another.
type lines struct {
	door *door
	life context.Context
	cut  context.CancelFunc
}

func newLines() *lines {
	l := &lines{door: newDoor()}
	l.life, l.cut = context.WithCancel(context.Background())
	return l
}

// end cancels all streams and refuses new ones. It waits for their readers, but only for endWait, because a
// stream whose handshake failed has no reader.
func (l *lines) end() {
	l.door.shut()
	l.cut()
	select {
	case <-l.door.empty:
	case <-time.After(endWait):
	}
}

// open is the interceptor through which the framework opens its streams.
func (l *lines) open(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	if !l.door.enter() {
		return nil, status.Error(codes.Canceled, "remoting is closed")
	}
	ctx, cancel := context.WithCancel(ctx)
	forget := context.AfterFunc(l.life, cancel)
	over := sync.OnceFunc(func() {
		forget()
		cancel()
		l.door.leave()
	})
	stream, err := next(ctx, desc, conn, method, options...)
	if err != nil {
		over()
		return nil, err
	}
	return &line{stream, over}, nil
}

// line is one stream. The framework reads it until it fails, so an error marks its end.
type line struct {
	grpc.ClientStream
	over func()
}

// RecvMsg receives, or ends the line.
func (l *line) RecvMsg(m any) error {
	err := l.ClientStream.RecvMsg(m)
	if err != nil {
		l.over()
	}
	return err
}

// SendMsg sends, or ends the line.
func (l *line) SendMsg(m any) error {
	err := l.ClientStream.SendMsg(m)
	if err != nil {
		l.over()
	}
	return err
}

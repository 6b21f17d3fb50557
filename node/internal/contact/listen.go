package contact

import (
	"context"
	"net"
	"time"

	"go.uber.org/zap"
)

// Listen passes the connections to an address on to accept, until ctx ends. Servers of one host often have the
// same address. They know each other, so one listener serves them all, and the others wait to take its place.
func Listen(ctx context.Context, address string, accept func(net.Conn), log *zap.Logger) {
	for first := true; ctx.Err() == nil; first = false {
		if l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address); err == nil {
			log.Info("listening for first contacts", zap.String("address", address))
			serve(ctx, l, accept)
		} else if first {
			log.Warn("cannot listen for first contacts, and will keep trying. That is harmless if another server of this host and user has the port",
				zap.String("address", address), zap.Error(err))
		}
		pause(ctx)
	}
}

func serve(ctx context.Context, l net.Listener, accept func(net.Conn)) {
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for ctx.Err() == nil {
		if conn, err := l.Accept(); err == nil {
			accept(conn)
		} else { // most likely out of descriptors
			pause(ctx)
		}
	}
}

func pause(ctx context.Context) {
	select {
	case <-time.After(listenRetry):
	case <-ctx.Done():
	}
}

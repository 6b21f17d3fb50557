package remoting_test

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/grpclog"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"kvferry/node"
)

// grpcLines counts what gRPC logs in this process.
var grpcLines lineCount

type lineCount struct{ atomic.Int64 }

func (c *lineCount) Write(b []byte) (int, error) { c.Add(1); return len(b), nil }

// gRPC allows setting its logger only before any other use.
func init() { grpclog.SetLoggerV2(grpclog.NewLoggerV2(&grpcLines, io.Discard, io.Discard)) }

// The program uses gRPC while the nodes start, so that the race detector sees any change to its globals.
func TestNodesLeaveTheProgramsGRPCAlone(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go server.Serve(l)
	defer server.Stop()
	call := func() {
		conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
		if err == nil {
			defer conn.Close()
			_, err = healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
		}
		if err != nil {
			t.Error(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var calls sync.WaitGroup
	defer calls.Wait()
	var n *node.Node
	var join []string
	for _, name := range []string{"a", "b"} {
		calls.Go(call)
		if n, err = node.Start(ctx, node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"tcp"}}); err != nil {
			t.Fatal(err)
		}
		defer n.Close(ctx)
		join = []string{n.GossipAddress()}
	}
	for len(n.Members()) < 2 {
		if call(); ctx.Err() != nil {
			t.Fatal("the nodes did not meet")
		}
	}
	before := grpcLines.Load()
	if call(); grpcLines.Load() == before {
		t.Error("the program's gRPC logger gets no messages")
	}
}

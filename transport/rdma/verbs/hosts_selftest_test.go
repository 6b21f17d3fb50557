package verbs_test

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

// This is a program for tests/engines/device/selftest.py. It runs two hosts in real time, until its standard input ends.
// Each has a socket, at which a stand-in for `kvferry run` asks for a node. The node lasts as long as that connection.
func TestHostNodesOfTheSelftest(t *testing.T) {
	folder := os.Getenv("KVFERRY_TEST_SOCKETS")
	if folder == "" {
		extent.Skip(t, "only the tests of the simulated GPU run this")
	}
	var faults map[string]struct{ Dropping, Crawling []int }
	if err := json.Unmarshal([]byte(os.Getenv("KVFERRY_TEST_FAULTS")), &faults); err != nil {
		t.Fatal(err)
	}
	site := verbs.NewSite(t, verbs.Wiring{Plan: verbs.OneInfiniBand, Crossing: verbs.Routed})
	for i, role := range []string{"prefill", "decode"} {
		host := site.AddHost(i+1, verbs.Pod{Dropping: faults[role].Dropping})
		if err := os.Symlink(host.ForSimulatedGPUs(), filepath.Join(folder, role+".sys")); err != nil {
			t.Fatal(err)
		}
		listener := must(net.Listen("unix", filepath.Join(folder, role)))
		defer listener.Close()
		var serving sync.WaitGroup
		serving.Go(func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				runNode(t, conn, host, faults[role].Crawling)
			}
		})
		t.Cleanup(serving.Wait)
	}
	must(io.Copy(io.Discard, os.Stdin))
}

func runNode(t *testing.T, conn net.Conn, host *verbs.Host, crawling []int) {
	defer conn.Close()
	var c node.Config
	if err := json.NewDecoder(conn).Decode(&c); err != nil {
		t.Error(err)
		return
	}
	c.Log = zap.NewExample(zap.IncreaseLevel(zap.WarnLevel))
	c.Embed.Providers = []rdma.Provider{must(host.ListenInRealTime(crawling, func(verbs.Level, string) {}))}
	started := must(node.Start(t.Context(), c))
	_, _ = io.Copy(io.Discard, conn) // the stand-in is killed
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := started.Close(ctx); err != nil {
		t.Log(err)
	}
}

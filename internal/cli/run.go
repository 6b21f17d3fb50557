package cli

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/cluster"
	"kvferry/internal/agent"
	"kvferry/node"
)

// leaveWait is how long a stopping node waits for its open rooms before it aborts them. A transfer
// takes seconds, and supervisors commonly kill a process after 30 s.
const leaveWait = 20 * time.Second

type runFlags struct {
	config   node.Config
	keyFile  string
	tls      node.TLS
	devices  []string
	logLevel string
	logJSON  bool

	drive, probe, count bool // see package agent
}

func newRunCommand() *cobra.Command {
	var f runFlags
	c := &cobra.Command{
		Use:   "run",
		Short: "Run one node as a member of a cluster",
		Long: `Run starts one node. Nodes find each other by gossip, beginning with the addresses in
--join. They can start in any order.

A node uses four consecutive ports, and every node must be able to reach them:
  +0  gossip, UDP and TCP (--bind)
  +1  actor messages (--actor-port)
  +2  data of the tcp provider (--data-port)
  +3  RDMA connection setup, if the host has RDMA devices (--verbs-port)

Nodes on the same host need --bind ports at least four apart. Behind NAT, give the external
addresses with --advertise, --advertise-actors, --advertise-data and --advertise-verbs.
--data-address moves the tcp provider's data to a separate network.

By default, anyone who can reach these ports can join the cluster and impersonate any node.
--gossip-key-file protects gossip. --actors-ca, --actors-cert and --actors-key protect the
actors. Use both protections, or keep the ports on a private network. Data is not encrypted.

Two nodes use the first of --providers that can connect them:
  shm    shared memory, for processes of the same user on the same host
  verbs  RDMA, if their devices can reach each other
  tcp    in all other cases
The log shows which provider was chosen and why. "kvferry doctor" shows the RDMA devices.

On SIGINT or SIGTERM the node rejects new rooms, waits for the open ones, notifies its peers
and exits. A second signal, at least two seconds after the first, ends it immediately.`,
		Example: `  kvferry run --name prefill-0 --bind 10.0.0.1:7946
  kvferry run --name decode-0 --bind 10.0.0.2:7946 --join 10.0.0.1:7946`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return run(c.Context(), c, &f) },
	}
	host, _ := os.Hostname() // the node rejects an empty name
	flags := c.Flags()
	flags.StringVar(&f.config.Name, "name", host, "node name, unique in the cluster; the default gets the port appended if --bind has a non-default port")
	flags.StringVar(&f.config.Bind, "bind", fmt.Sprintf("0.0.0.0:%d", cluster.DefaultPort), "ip:port for gossip; port 0 picks free ports")
	flags.StringVar(&f.config.Advertise, "advertise", "", "host, host:port or :port at which other nodes reach this one (default: --bind; for [::] or 0.0.0.0, the local address that reaches --join)")
	flags.StringVar(&f.config.AdvertiseActors, "advertise-actors", "", "like --advertise, for the actor port (default: the host of --advertise)")
	flags.StringVar(&f.config.AdvertiseData, "advertise-data", "", "like --advertise, for the data port (default: --data-address, or the host of --advertise)")
	flags.StringVar(&f.config.AdvertiseVerbs, "advertise-verbs", "", "like --advertise, for the verbs port (default: the host of --advertise)")
	flags.IntVar(&f.config.ActorPort, "actor-port", 0, "port for actor messages (default: the --bind port + 1)")
	flags.IntVar(&f.config.DataPort, "data-port", 0, "port of the tcp provider (default: the --bind port + 2)")
	flags.StringVar(&f.config.DataAddress, "data-address", "", "local IP address of the tcp provider, for a separate data network (default: the --bind address)")
	flags.IntVar(&f.config.VerbsPort, "verbs-port", 0, "port for RDMA connection setup (default: the --bind port + 3)")
	flags.StringSliceVar(&f.config.Providers, "providers", nil, "data transports, in order of preference (default "+strings.Join(node.Providers(), ",")+")")
	flags.StringVar((*string)(&f.config.Checksum), "checksum", "", "which tcp frames are checked with CRC32C: off, sampled or full (default sampled)")
	flags.StringSliceVar(&f.devices, "rdma-device", nil, "RDMA port to use instead of the automatic choice: DEVICE, DEVICE:PORT or DEVICE:PORT/GID")
	flags.IntVar(&f.config.Verbs.TrafficClass, "rdma-traffic-class", 0, "traffic class of RoCE packets, 0 to 255: the DSCP times 4")
	flags.IntVar(&f.config.Verbs.ServiceLevel, "rdma-service-level", 0, "service level of RDMA packets: 0 to 15 on InfiniBand, 0 to 7 on RoCE")
	flags.IntVar(&f.config.Verbs.QueuePairs, "rdma-queue-pairs", 0, "queue pairs between two ports, 1 to 16 (default 2)")
	flags.StringSliceVar(&f.config.Join, "join", nil, "gossip addresses (host:port) of other nodes; retried indefinitely")
	flags.StringVar(&f.config.Cluster, "cluster", "", "cluster label; nodes with another label are ignored (default kvferry)")
	flags.StringVar(&f.keyFile, "gossip-key-file", "", "file with a base64 key of 16, 24 or 32 bytes that encrypts gossip")
	flags.StringVar(&f.tls.CAFile, "actors-ca", "", "PEM file of the CA that signs the certificates of all nodes; needs --actors-cert and --actors-key")
	flags.StringVar(&f.tls.CertFile, "actors-cert", "", "PEM file of this node's certificate, valid for its advertised address")
	flags.StringVar(&f.tls.KeyFile, "actors-key", "", "PEM file of the private key for --actors-cert")
	flags.StringVar(&f.tls.ServerName, "actors-name", "", "name to verify in the certificates of other nodes, instead of their addresses")
	flags.StringVar(&f.config.EngineSocket, "engine-socket", "", "path of a Unix socket where engines in other processes, such as SGLang, attach")
	flags.DurationVar(&f.config.SocketLimits.StallAfter, "stall-after", 0, "how long a computed request may wait for decode before it counts as stalled (default 1s)")
	flags.IntVar(&f.config.SocketLimits.StalledShare, "stalled-share", 0, "percentage of a prefill pool that stalled requests may hold while another decode replica takes requests; 100 means no bound (default 75)")
	flags.StringVar(&f.config.HTTP, "http", "", "host:port that serves GET /query, for routers built for Mooncake (default: off)")
	flags.DurationVar(&f.config.Timing.DeadMemory, "gossip-dead-memory", 0, "how long gossip keeps contacting a node that was declared dead, so that it can rejoin after a partition (default 30s)")
	flags.StringVar(&f.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.BoolVar(&f.logJSON, "log-json", false, "log as JSON")
	flags.BoolVar(&f.drive, "drive", false, "take commands from standard input; for demo, bench and tests")
	flags.BoolVar(&f.probe, "drive-probe", false, "with --drive: enable the benchmark commands")
	flags.BoolVar(&f.count, "drive-count", false, "with --drive-probe: enable message counts")
	for _, name := range []string{"drive", "drive-probe", "drive-count"} {
		_ = flags.MarkHidden(name)
	}
	return c
}

// run runs a node until it receives a signal or fails.
func run(ctx context.Context, c *cobra.Command, f *runFlags) error {
	log, err := newLogger(c, f)
	if err != nil {
		return err
	}
	defer func() { _ = log.Sync() }() // fails on terminals and pipes
	if f.config.Log = log; f.keyFile != "" {
		if f.config.GossipKey, err = cluster.ReadKey(f.keyFile); err != nil {
			return err
		}
	}
	if f.tls != (node.TLS{}) {
		for _, file := range []struct{ flag, path string }{{"actors-ca", f.tls.CAFile}, {"actors-cert", f.tls.CertFile}, {"actors-key", f.tls.KeyFile}} {
			if file.path == "" {
				return fmt.Errorf("%s: got none, want a file: the actors' TLS needs --actors-ca, --actors-cert and --actors-key", file.flag)
			}
		}
		f.config.TLS = &f.tls
	}
	if f.config.Verbs.Devices, err = parsePicks(f.devices); err != nil {
		return err
	}
	if !c.Flags().Changed("name") {
		f.config.Name = defaultName(f.config.Name, f.config.Bind, rand.Uint32())
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	// One stop request can arrive as several signals: timeout(1) signals the process and then its
	// group. So further signals are ignored until the node has had time to notify its peers.
	again := f.config.Links.Resolve().LeaveTimeout
	context.AfterFunc(ctx, func() { time.AfterFunc(again, stop) })
	var probe *agent.Probe
	if f.drive && f.probe {
		if probe, err = agent.NewProbe(&f.config, f.count); err != nil {
			return err
		}
		defer probe.Close()
	}
	n, err := node.Start(ctx, f.config)
	if err != nil {
		return err
	}
	if f.drive {
		err = agent.Serve(ctx, agent.NodeHost{Node: n}, probe, c.InOrStdin(), c.OutOrStdout(), log)
	} else {
		select {
		case <-ctx.Done():
		case <-n.Done():
			err = n.Err()
		}
	}
	leave, cancel := context.WithTimeout(context.Background(), leaveWait)
	defer cancel()
	if err := errors.Join(err, n.Close(leave)); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// newLogger returns a logger for standard error. Standard output is reserved for results.
func newLogger(c *cobra.Command, f *runFlags) (*zap.Logger, error) {
	level, err := zapcore.ParseLevel(f.logLevel)
	if err != nil {
		return nil, fmt.Errorf("log-level: got %q, want debug, info, warn or error", f.logLevel)
	}
	config := zap.NewProductionEncoderConfig()
	config.EncodeTime = zapcore.ISO8601TimeEncoder
	encoder := zapcore.NewConsoleEncoder(config)
	if f.logJSON {
		encoder = zapcore.NewJSONEncoder(config)
	}
	return zap.New(zapcore.NewCore(encoder, zapcore.Lock(zapcore.AddSync(c.ErrOrStderr())), level)), nil
}

// defaultName returns the host name. It appends a non-default port, so that the nodes of one host get
// different names. For port 0 it appends the random number instead.
func defaultName(host, bind string, random uint32) string {
	_, port, err := net.SplitHostPort(bind)
	if err != nil || host == "" || port == strconv.Itoa(cluster.DefaultPort) {
		return host // node.Start reports an invalid address or name
	}
	if port == "0" {
		port = fmt.Sprintf("%08x", random)
	}
	return host[:min(len(host), cluster.NameMax-len(port)-1)] + "-" + port
}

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
	"kvferry/node"
	"kvferry/transport/rdma/verbs"
)

// leaveWait is how long a node that was asked to stop waits for its open rooms
// before it ends them. A room writes for seconds; a supervisor that kills after
// 30 s is common.
const leaveWait = 20 * time.Second

// runFlags are the flags of run.
type runFlags struct {
	config   node.Config
	keyFile  string
	tls      node.TLS
	devices  []string
	logLevel string
	logJSON  bool
	drive    bool
}

func newRunCommand() *cobra.Command {
	var f runFlags
	c := &cobra.Command{
		Use:   "run",
		Short: "Run one node as a member of a cluster",
		Long: `Run one node as a member of a cluster.

The node finds the others by gossip, starting from those that --join names; it
does not matter who starts first. It takes four ports in a row: gossip (UDP and TCP,
--bind), its actors (one above, --actor-port), the data of the tcp provider (two above,
--data-port), and, where there are RDMA devices, what makes their connections (three
above, --verbs-port). Several nodes of one host need a --bind each, four ports apart.
Every node must be able to reach every other at these ports. Behind address translation
others are told the outer ones: --advertise, --advertise-actors, --advertise-data and
--advertise-verbs, each a host, host:port or :port. --data-address puts the data of the
tcp provider on a network of its own.

Whoever reaches the ports can join, and speak for any node. --gossip-key-file keeps others
out of gossip, and --actors-ca, --actors-cert and --actors-key away from the actors: give
both, or keep the ports in a network of your own. Data itself is not encrypted.

Data goes by the first of --providers that both nodes of a pair have and that connects
them: shm, shared memory, between processes of one user on one host; verbs, where both
have RDMA devices that reach each other; else tcp. The log says which, and why not
another. kvferry doctor shows the devices, and which are used and why.

On SIGINT or SIGTERM it takes no new rooms, waits for the open ones, says goodbye
and leaves. Another signal, two seconds or more after the first, ends it at once.`,
		Example: `  kvferry run --name prefill-0 --bind 10.0.0.1:7946
  kvferry run --name decode-0 --bind 10.0.0.2:7946 --join 10.0.0.1:7946`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return run(c.Context(), c, &f) },
	}
	flags := c.Flags()
	flags.StringVar(&f.config.Name, "name", hostname(), "name of the node, unique in the cluster; where it is not given and --bind has another port, the port is added")
	flags.StringVar(&f.config.Bind, "bind", fmt.Sprintf("0.0.0.0:%d", cluster.DefaultPort), "ip:port of gossip; port 0 takes free ones")
	flags.StringVar(&f.config.Advertise, "advertise", "", "host, host:port or :port that others are told (default: that of --bind, or of [::] and 0.0.0.0 the address that reaches --join)")
	flags.StringVar(&f.config.AdvertiseActors, "advertise-actors", "", "the same for the port of the actors (default: the host of --advertise)")
	flags.StringVar(&f.config.AdvertiseData, "advertise-data", "", "the same for the port of the tcp provider (default: --data-address, or the host of --advertise)")
	flags.StringVar(&f.config.AdvertiseVerbs, "advertise-verbs", "", "the same for the port of the verbs provider (default: the host of --advertise)")
	flags.IntVar(&f.config.ActorPort, "actor-port", 0, "port of the actors (default: one above that of --bind)")
	flags.IntVar(&f.config.DataPort, "data-port", 0, "port of the tcp provider (default: two above that of --bind)")
	flags.StringVar(&f.config.DataAddress, "data-address", "", "IP address of this machine for the tcp provider, where data has a network of its own (default: that of --bind)")
	flags.IntVar(&f.config.VerbsPort, "verbs-port", 0, "port at which the verbs provider makes connections (default: three above that of --bind)")
	flags.StringSliceVar(&f.config.Providers, "providers", nil, "what carries the data, the best first (default "+strings.Join(node.Providers(), ",")+")")
	flags.StringVar((*string)(&f.config.Checksum), "checksum", "", "frames of tcp that are checked by CRC32C: off, sampled or full (default sampled)")
	flags.StringSliceVar(&f.devices, "rdma-device", nil, "RDMA port that is used, instead of a choice: DEVICE, DEVICE:PORT or DEVICE:PORT/GID")
	flags.IntVar(&f.config.Verbs.TrafficClass, "rdma-traffic-class", 0, "traffic class of RoCE packets, 0 to 255: the DSCP times 4")
	flags.IntVar(&f.config.Verbs.ServiceLevel, "rdma-service-level", 0, "service level of RDMA packets: 0 to 15 on InfiniBand, 0 to 7 on RoCE")
	flags.IntVar(&f.config.Verbs.QueuePairs, "rdma-queue-pairs", 0, "queue pairs between two ports, 1 to 16 (default 2)")
	flags.StringSliceVar(&f.config.Join, "join", nil, "host:port of the gossip of other nodes; tried for ever")
	flags.StringVar(&f.config.Cluster, "cluster", "", "label of the cluster; others are not heard (default kvferry)")
	flags.StringVar(&f.keyFile, "gossip-key-file", "", "file with a base64 key of 16, 24 or 32 bytes that encrypts gossip")
	flags.StringVar(&f.tls.CAFile, "actors-ca", "", "file with the authority, PEM, whose certificates the actors of other nodes must show; with --actors-cert and --actors-key")
	flags.StringVar(&f.tls.CertFile, "actors-cert", "", "file with the certificate of this node, PEM, for the address that it advertises")
	flags.StringVar(&f.tls.KeyFile, "actors-key", "", "file with the key of that certificate, PEM")
	flags.StringVar(&f.tls.ServerName, "actors-name", "", "name that all certificates have, where they do not name addresses")
	flags.StringVar(&f.config.EngineSocket, "engine-socket", "", "path of a Unix socket at which engines of other processes, such as SGLang, are attached")
	flags.StringVar(&f.config.HTTP, "http", "", "host:port at which the node answers GET /query, for routers that were made for Mooncake (default: nowhere)")
	flags.DurationVar(&f.config.Timing.DeadMemory, "gossip-dead-memory", 0, "how long gossip still tells the dead the news, by which one that was cut off finds back; tests of partitions shorten it (default 30s)")
	flags.StringVar(&f.logLevel, "log-level", "info", "debug, info, warn or error")
	flags.BoolVar(&f.logJSON, "log-json", false, "log as JSON")
	flags.BoolVar(&f.drive, "drive", false, "take commands from standard input; for the demo")
	_ = flags.MarkHidden("drive")
	return c
}

// run runs a node until a signal, or until it fails.
func run(ctx context.Context, c *cobra.Command, f *runFlags) error {
	log, err := newLogger(c, f)
	if err != nil {
		return &exitError{code: 1, err: err}
	}
	defer func() { _ = log.Sync() }() // standard error cannot be synced everywhere
	if f.config.Log = log; f.keyFile != "" {
		if f.config.GossipKey, err = cluster.ReadKey(f.keyFile); err != nil {
			return &exitError{code: 1, err: err}
		}
	}
	if f.tls != (node.TLS{}) {
		for _, file := range []struct{ flag, path string }{{"actors-ca", f.tls.CAFile}, {"actors-cert", f.tls.CertFile}, {"actors-key", f.tls.KeyFile}} {
			if file.path == "" {
				return &exitError{code: 1, err: fmt.Errorf("%s: got none, want a file: the actors' TLS needs --actors-ca, --actors-cert and --actors-key", file.flag)}
			}
		}
		f.config.TLS = &f.tls
	}
	for _, d := range f.devices {
		pick, err := verbs.ParsePick(d)
		if err != nil {
			return &exitError{code: 1, err: err}
		}
		f.config.Verbs.Devices = append(f.config.Verbs.Devices, pick)
	}
	if !c.Flags().Changed("name") {
		f.config.Name = defaultName(f.config.Name, f.config.Bind, rand.Uint32())
	}
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	// One request to stop may come as several signals: timeout signals the process and then its group. So
	// another one ends the process only when the goodbye to peers has had its time.
	again := f.config.Links.Resolve().LeaveTimeout
	context.AfterFunc(ctx, func() { time.AfterFunc(again, stop) })
	n, err := node.Start(ctx, f.config)
	if err != nil {
		return &exitError{code: 1, err: err}
	}
	if f.drive {
		err = drive(ctx, n, c.InOrStdin(), c.OutOrStdout(), log)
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
		return &exitError{code: 1, err: err}
	}
	return nil
}

// newLogger logs to standard error: standard output is for results.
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

// defaultName returns the name of a node that was given none: that of the host, with the port
// where it is not the usual one, so that several nodes of a host have different names. Where
// any port will do, chance takes its place.
func defaultName(host, bind string, chance uint32) string {
	_, port, err := net.SplitHostPort(bind)
	if err != nil || host == "" || port == strconv.Itoa(cluster.DefaultPort) {
		return host // what is wrong is said by its setting
	}
	if port == "0" {
		port = fmt.Sprintf("%08x", chance)
	}
	return host[:min(len(host), cluster.NameMax-len(port)-1)] + "-" + port
}

// hostname is a name that every machine has; "" where it cannot be read, which
// the node then refuses by name.
func hostname() string {
	name, err := os.Hostname()
	if err != nil {
		return ""
	}
	return name
}

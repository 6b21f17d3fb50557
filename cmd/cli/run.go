package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"kvferry/cmd/cli/settings"
	"kvferry/cmd/lab/agent"
	"kvferry/node"
)

// leaveWait is how long a drained node may take to notify its peers and engines. With the default drain
// timeout, the node exits within the 30 s that supervisors commonly allow.
const leaveWait = 5 * time.Second

// processorsMost bounds Go's processors in a node. It has no work for more, and on a large host each idle thread searches them all.
const processorsMost = 32

// Adapt changes the configuration of the node that "run" starts. Only programs for tests replace it.
var Adapt = func(*node.Config) error { return nil }

// driveFlags are the hidden flags that package agent passes when it starts a node as a child process.
type driveFlags struct{ drive, probe, count, unrecorded bool }

func newRunCommand() *cobra.Command {
	var f driveFlags
	c := &cobra.Command{
		Use:   "run",
		Short: "Run one node as a member of a cluster",
		Long: `Run starts one node. Nodes find each other by gossip, beginning with the addresses in
--join. They can start in any order.

Each flag is also a variable (--log-level is KVFERRY_LOG_LEVEL) and a key of the YAML file that
--config names. A flag overrides a variable, and a variable overrides the file.
A node uses at most 32 processors, unless GOMAXPROCS says otherwise.

A node uses five consecutive ports, and every node must be able to reach the first four:
  +0  gossip, UDP and TCP (--bind)
  +1  actor messages (--actor-port)
  +2  data of the tcp provider (--data-port)
  +3  connections of verbs or efa, if the host has RDMA devices (--verbs-port)
  +4  HTTP on loopback: the web page, metrics and commands such as "kvferry rooms" (--http)

Give nodes on the same host --bind ports at least five apart. Behind NAT, give the external
addresses with --advertise, --advertise-actors, --advertise-data and --advertise-verbs.
--data-address moves the connections of the providers tcp and efa to a separate network.

By default, only this user's nodes on this host can join: they share a key that the first one
writes to /tmp/kvferry-UID/gossip.key. Give nodes on several hosts the same --gossip-key-file.
Or give each --contact-networks, which admits anybody in those networks and on this host.
A key does not encrypt caches. --tls-ca, --tls-cert and --tls-key, on all nodes, protect tcp data
and HTTP too. "kvferry keygen" makes the files, and the node reads them again when they change.
Data sent by RDMA is never encrypted. With certificates, efa is used only if --providers names it.
The engine socket is open to this user and to --engine-socket-group.

Two nodes use the first of --providers that can connect them:
  shm    shared memory, for processes of the same user on the same host
  verbs  RDMA, if their devices can reach each other
  efa    RDMA on AWS, where it takes the place of verbs
  tcp    in all other cases
The log shows which provider was chosen and why. "kvferry doctor" shows the RDMA devices.

On SIGUSR1 the node reports as lost the engines that have not said goodbye. It serves the others
until they detach or fall silent, and then drains. For 30 s, a rank's goodbye also covers its
instance's other ranks. A node that a server has started gets this signal when that server ends.
On SIGHUP the node reads its file again. An invalid file changes nothing.
On SIGINT or SIGTERM the node rejects new rooms, waits for the open ones, notifies its peers
and exits. A second signal, at least two seconds after the first, ends it immediately.`,
		Example: `  kvferry run --name prefill-0 --bind 10.0.0.1:7946 --gossip-key-file gossip.key
  kvferry run --name decode-0 --bind 10.0.0.2:7946 --gossip-key-file gossip.key --join 10.0.0.1:7946
  kvferry run --config /etc/kvferry/kvferry.yaml`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := run(c, f); !errors.Is(err, context.Canceled) { // a signal is a regular way to end
				return err
			}
			return nil
		},
	}
	flags := withSettings(c).Flags()
	flags.BoolVar(&f.drive, "drive", false, "take commands from standard input; for demo, bench and tests")
	flags.BoolVar(&f.probe, "drive-probe", false, "with --drive: enable the benchmark commands")
	flags.BoolVar(&f.count, "drive-count", false, "with --drive-probe: enable message counts")
	flags.BoolVar(&f.unrecorded, "drive-unrecorded", false, "with --drive: do not record ended rooms")
	for _, name := range []string{"drive", "drive-probe", "drive-count", "drive-unrecorded"} {
		_ = flags.MarkHidden(name)
	}
	return c
}

// hasTooManyProcessors reports whether Go has chosen more processors than a node needs. variable is the value of GOMAXPROCS.
func hasTooManyProcessors(processors int, variable string) bool {
	return variable == "" && processors > processorsMost
}

// run runs a node until it receives a signal, is asked to leave, or fails.
func run(c *cobra.Command, f driveFlags) error {
	if hasTooManyProcessors(runtime.GOMAXPROCS(0), os.Getenv("GOMAXPROCS")) {
		runtime.GOMAXPROCS(processorsMost)
	}
	signal.Ignore(syscall.SIGPIPE) // otherwise Go ends the node when its log has no reader
	ctx, stop := signal.NotifyContext(c.Context(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	leashed, release := untilOrphaned(ctx)
	defer release()
	environ, hangups := os.Environ(), make(chan os.Signal, 1)
	if f.drive {
		environ = []string{"KVFERRY_HTTP=off"} // the user's variables are meant for real nodes
	} else {
		signal.Notify(hangups, syscall.SIGHUP)
		defer signal.Stop(hangups)
	}
	load := func() *settings.Settings { return settings.Load(c.Flags(), environ) }
	s := load()
	core := newLogCore(c.ErrOrStderr(), s.Log)
	log := zap.New(core)
	defer func() { _ = log.Sync() }() // a Sync error could only be reported to this same log
	for _, warning := range s.Warnings {
		log.Warn("variable ignored", zap.String("why", warning))
	}
	for _, v := range s.Followed {
		logFollowed(log, v)
	}
	config, err := s.Config()
	if err == nil {
		err = Adapt(&config)
	}
	if err != nil {
		return err
	}
	config.Log, config.Unrecorded = log, f.drive && f.unrecorded
	// One stop request can arrive as several signals: timeout(1) signals the process and then its
	// group. So further signals are ignored for LeaveTimeout after the first. That is long enough
	// for a node with nothing to drain to notify its peers.
	again := config.Links.Resolve().LeaveTimeout
	context.AfterFunc(ctx, func() { time.AfterFunc(again, stop) })
	var probe *agent.Probe
	if f.drive && f.probe {
		if probe, err = agent.NewProbe(&config, f.count); err != nil {
			return err
		}
		defer probe.Close()
	}
	n, err := node.Start(leashed, config)
	if err != nil {
		return s.Explain(err)
	}
	if f.drive {
		return errors.Join(agent.Serve(leashed, agent.NodeHost{Node: n}, probe, c.InOrStdin(), c.OutOrStdout(), log), shutDown(n))
	}
	// A node inherits the cores of the rank that starts it, which may be few.
	n.Log().Info("cores that this node may use", zap.Int("cores", min(runtime.NumCPU(), runtime.GOMAXPROCS(0))))
	stopPassing := passOrphaning(leashed, n)
	defer stopPassing()
	return (&service{node: n, core: core, settings: s, load: load}).run(ctx, hangups)
}

func logFollowed(log *zap.Logger, v settings.Followed) {
	fields := []zap.Field{zap.String("setting", v.Key), zap.Any("value", v.Value), zap.String("source", v.Source)}
	if v.Risk != "" {
		fields = append(fields, zap.String("risk", v.Risk))
	}
	log.Info("a setting follows the variable of another library", fields...)
}

// shutDown drains a node, unless it has failed, and closes it.
func shutDown(n *node.Node) (err error) {
	if n.Err() == nil {
		err = n.Drain(context.Background()) // limited by the drain timeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaveWait)
	defer cancel()
	return errors.Join(err, n.Close(ctx))
}

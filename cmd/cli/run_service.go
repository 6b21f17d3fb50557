package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"kvferry/cmd/cli/settings"
	"kvferry/node"
)

// service connects a running node to signals and to systemd.
type service struct {
	node     *node.Node
	core     *logCore
	settings *settings.Settings // those in effect
	load     func() *settings.Settings
}

var errOrphaned = fmt.Errorf("the process that started this node has ended: %w", context.Canceled)

// untilOrphaned returns a context that ends at SIGUSR1. A server's own node gets it from python/kvferry/node/leash.py.
func untilOrphaned(ctx context.Context) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signaled, stop := signal.NotifyContext(ctx, syscall.SIGUSR1)
	context.AfterFunc(signaled, func() { cancel(errOrphaned) })
	return ctx, stop
}

// passOrphaning calls Node.Orphan if SIGUSR1 ends a context of untilOrphaned. The node then decides when to leave.
func passOrphaning(leashed context.Context, n *node.Node) (stop func() bool) {
	return context.AfterFunc(leashed, func() {
		if errors.Is(context.Cause(leashed), errOrphaned) {
			n.Orphan()
		}
	})
}

// run reloads on every hangup until the node has to stop, and then shuts it down. It returns an error
// only if the node has failed, so that a supervisor does not restart a node that was asked to leave.
func (s *service) run(ctx context.Context, hangups <-chan os.Signal) error {
	n := s.node
	if address := localAddress(n.HTTPAddress()); address != "" {
		n.Log().Info("inspect this node", zap.String("page", "http://"+address+"/"), zap.String("command", "kvferry members --address "+shellescape.Quote(address)))
	}
	s.notify(daemon.SdNotifyReady, "STATUS=running")
	go s.feedWatchdog()
	for s.awaitHangup(ctx, hangups) {
		s.notify(daemon.SdNotifyReloading, daemon.SdNotifyMonotonicUsec())
		s.notify(daemon.SdNotifyReady, "STATUS="+s.reload())
	}
	s.notify(daemon.SdNotifyStopping, "STATUS=draining")
	err := shutDown(n)
	if !errors.Is(n.Err(), node.ErrStopped) {
		return n.Err()
	}
	if err != nil {
		n.Log().Warn("some peers or engines may have missed the shutdown", zap.Error(err))
	}
	return nil
}

// awaitHangup waits for a hangup. It returns false if the node has to stop instead.
func (s *service) awaitHangup(ctx context.Context, hangups <-chan os.Signal) bool {
	select {
	case <-hangups:
		return true
	case <-ctx.Done():
	case <-s.node.Leaving():
	case <-s.node.Done():
	}
	return false
}

// reload reads the settings again and applies them if all are valid. It returns a status for systemd.
func (s *service) reload() string {
	log := s.node.Log()
	next, err := s.reloadNode()
	if err != nil {
		log.Error("settings not reloaded", zap.Error(err))
		return "running; the last reload failed"
	}
	changed, restart := s.settings.Update(next)
	s.core.level.SetLevel(min(s.core.level.Level(), zap.InfoLevel)) // log the reload even if log-level is above info
	log.Info("settings reloaded", zap.String("file", next.File), zap.Strings("changed", changed))
	defer s.core.reload(next.Log)
	if len(restart) == 0 {
		return "running"
	}
	log.Warn("changed settings need a restart", zap.Strings("keys", restart))
	return "running; restart to apply " + strings.Join(restart, ", ")
}

// reloadNode reads the settings again, passes them to the node, and returns them.
func (s *service) reloadNode() (*settings.Settings, error) {
	// Reading a pipe again would block, or find it empty and reset every key.
	if info, err := os.Stat(s.settings.File); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s: got a pipe, device or directory, want a regular file", s.settings.File)
	}
	next := s.load()
	config, err := next.Config()
	if err != nil {
		return nil, err
	}
	return next, s.node.Reload(config)
}

// notify sends lines to systemd, if systemd has asked for them.
func (s *service) notify(lines ...string) {
	if _, err := daemon.SdNotify(false, strings.Join(lines, "\n")); err != nil {
		s.node.Log().Warn("notifying systemd failed", zap.Error(err))
	}
}

// feedWatchdog resets systemd's watchdog for as long as the node's actors answer. It does so three times
// per period, so that one late answer is harmless.
func (s *service) feedWatchdog() {
	period, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		s.node.Log().Warn("systemd's watchdog is ignored", zap.Error(err))
	}
	for period > 0 {
		if _, err := s.node.Status(context.Background()); err != nil {
			return // the node has stopped
		}
		s.notify(daemon.SdNotifyWatchdog)
		time.Sleep(period / 3)
	}
}

// localAddress replaces a wildcard host by loopback.
func localAddress(listening string) string {
	if host, port, _ := net.SplitHostPort(listening); net.ParseIP(host).IsUnspecified() {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return listening
}

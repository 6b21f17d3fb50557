package ctl

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
	"kvferry/internal/report"
)

func drainCommand(o *options) *cobra.Command {
	return o.drains("is drained", &cobra.Command{
		Use:   "drain",
		Short: "Take a node out of service and wait for its rooms to end",
		Long: `Take a node out of service: routers see its pairs as not ready, and its open
rooms may finish. The node keeps running, and serves again only after a restart.
The exit code is 2 if rooms had to be aborted at the time limit.`,
	})
}

func leaveCommand(o *options) *cobra.Command {
	return o.drains("is drained and leaves the cluster", &cobra.Command{
		Use:   "leave",
		Short: "Drain a node, then make it leave the cluster and exit",
		Long:  "Drain a node, then make it leave the cluster and exit.\nThe exit code is 2 if rooms had to be aborted at the time limit.",
	})
}

// drains makes c post to /v1/drain or /v1/leave, depending on c's name, and print the progress.
func (o *options) drains(result string, c *cobra.Command) *cobra.Command {
	timeout := c.Flags().Duration("timeout", 0, "abort the rooms that are still open after this time\n(default: the node's drain timeout)")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *timeout < 0 {
			return fmt.Errorf("--timeout is %v, want a positive time, or 0 for the node's default", *timeout)
		}
		node, err := o.oneNode(c.Context())
		if err != nil {
			return err
		}
		last := status.Drain{Rooms: -1}
		err = post(c.Context(), node, c.Name(), map[string]any{"timeout_seconds": timeout.Seconds()}, func(d status.Drain) error {
			changed := d.Rooms != last.Rooms || int(d.Seconds) != int(last.Seconds)
			last = d
			return o.print(c.OutOrStdout(), d, "", func(s *screen) {
				if d.Done {
					s.printf("%s %s after %s; %s aborted.", d.Node, result, duration(d.Seconds), report.Count(d.Aborted, "room"))
				} else if changed {
					s.printf("Draining %s: %s open after %.1fs", d.Node, report.Count(d.Rooms, "room"), d.Seconds)
				}
			})
		})
		if !last.Done { // once the drain is done, err is ignored: a leaving node may cut the connection
			return cmp.Or(err, errors.New("the node stopped answering before the drain had ended"))
		}
		return negativeIf(last.Aborted > 0)
	}
	return c
}

func negativeIf(failed bool) error {
	if failed {
		return exitNegative
	}
	return nil
}

func joinCommand(o *options) *cobra.Command {
	return &cobra.Command{
		Use:     "join HOST:PORT...",
		Short:   "Make a node join other nodes",
		Long:    "Make a node join other nodes, given by their gossip addresses (their --bind).\nThe exit code is 2 if one of them cannot be reached.",
		Example: "  kvferry join 10.0.0.2:7946",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(c *cobra.Command, addresses []string) error {
			node, err := o.oneNode(c.Context())
			if err != nil {
				return err
			}
			var joined status.Joined
			err = post(c.Context(), node, "join", map[string]any{"addresses": addresses}, func(j status.Joined) error {
				joined = j
				return o.print(c.OutOrStdout(), j, "  ", func(s *screen) {
					s.printf("Joined %s.", report.Count(j.Contacted, "node"))
					for _, text := range j.Errors {
						s.hang("Failed: ", text)
					}
				})
			})
			return cmp.Or(err, negativeIf(joined.Contacted == 0 || len(joined.Errors) > 0))
		},
	}
}

func forgetCommand(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "forget NAME",
		Short: "Clear a lost server from the status",
		Long: `Make all nodes forget a lost server or a dead node, so that preflight passes again.
NAME is a server as in "kvferry pairs", or a node as in "kvferry members".
The exit code is 3 if some nodes did not answer.`,
		Example: "  kvferry forget decode-2",
		Args:    cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, names []string) error {
			node, err := o.anyNode()
			if o.node != "" {
				node, err = o.oneNode(c.Context())
			}
			if err != nil {
				return err
			}
			var missing []status.Missing
			err = post(c.Context(), node, "forget", map[string]any{"name": names[0]}, func(f status.Forgotten) error {
				missing = f.Missing
				return o.print(c.OutOrStdout(), f, "  ", func(s *screen) {
					for _, name := range f.Servers {
						s.printf("Forgot the lost server %s.", name)
					}
					for _, name := range f.Nodes {
						s.printf("Forgot the dead node %s.", name)
					}
					for _, m := range f.Missing {
						s.hang("Not told: ", "node "+m.Node+": "+m.Why)
					}
				})
			})
			if err == nil && len(missing) > 0 {
				return exitPartial
			}
			return err
		},
	}
}

func preflightCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "preflight",
		Short: "Check that all pairs fit and that data arrives intact",
		Long: `Check that every prefill instance fits every decode instance, and that test data
arrives intact between the nodes. The exit code is 2 if a check fails.`,
	}
	size := c.Flags().Uint64("bytes", 0, "size of the test data (default: chosen by the node)")
	c.RunE = func(c *cobra.Command, _ []string) error {
		node, err := o.anyNode()
		if o.node != "" {
			node, err = o.oneNode(c.Context())
		}
		if err != nil {
			return err
		}
		var done, failed, total int
		err = post(c.Context(), node, "preflight", map[string]any{"bytes": *size}, func(check status.Check) error {
			if done, total = done+1, check.Total; !check.OK {
				failed++
			}
			return o.print(c.OutOrStdout(), check, "", func(s *screen) { drawCheck(s, check, done, failed) })
		})
		if err == nil && (done == 0 || done < total) {
			err = fmt.Errorf("the preflight ended early, after %s", report.Count(done, "check"))
		}
		return cmp.Or(err, negativeIf(failed > 0))
	}
	return c
}

// drawCheck adds the result of one check, and the verdict after the last one.
func drawCheck(s *screen, c status.Check, done, failed int) {
	verdict, moved := "FAIL", ""
	if c.OK {
		verdict = "ok"
	}
	if c.OK && c.Bytes > 0 {
		moved = fmt.Sprintf("%s over %s in %s", report.Bytes(c.Bytes), c.Provider, duration(c.Seconds))
	}
	label := fmt.Sprintf("[%*d/%d] %-4s  %-4s  ", len(fmt.Sprint(c.Total)), done, c.Total, verdict, c.Kind)
	s.hang(label, c.From+prefixed(" -> ", c.To)+prefixed(": ", joinDistinct("; ", moved, c.Why)))
	if done == c.Total && failed > 0 {
		s.printf("Preflight failed: %d of %s.", failed, report.Count(done, "check"))
	} else if done == c.Total {
		s.printf("Preflight passed: %s.", report.Count(done, "check"))
	}
}

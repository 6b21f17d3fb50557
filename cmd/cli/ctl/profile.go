package ctl

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
)

// SavedProfile is the JSON output of "kvferry profile".
type SavedProfile struct {
	File string `json:"file"`
}

func profileCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:     "profile cpu|heap|goroutine FILE",
		Short:   "Save a profile of a node",
		Long:    "Save a profile of a node, for \"go tool pprof\". The node keeps serving.",
		Example: "  kvferry profile cpu cpu.pprof --seconds 30",
		Args:    cobra.ExactArgs(2),
	}
	seconds := c.Flags().Float64("seconds", 0, "length of a CPU profile (default 10)")
	c.RunE = func(c *cobra.Command, args []string) error {
		node, err := o.nodeToProfile(c.Context())
		if err != nil {
			return err
		}
		profile, err := node.profile(c.Context(), args[0], *seconds)
		if err != nil {
			return err
		}
		saved := SavedProfile{File: args[1]}
		if err := os.WriteFile(saved.File, profile, 0o666); err != nil {
			return err
		}
		return o.print(c.OutOrStdout(), saved, "  ", func(s *screen) { s.printf("Saved %s.", saved.File) })
	}
	return c
}

// nodeToProfile is like oneNode, but asks the node for its name only if it must: a stuck node does not answer that.
func (o *options) nodeToProfile(ctx context.Context) (*client, error) {
	target, err := o.target()
	if err != nil {
		return nil, err
	}
	if o.node != "" && o.node != target.name {
		return o.oneNode(ctx)
	}
	c, err := o.newClient(target.address)
	if err != nil {
		return nil, err
	}
	c.node = ""
	return c, nil
}

func (c *client) profile(ctx context.Context, kind string, seconds float64) ([]byte, error) {
	silence := silenceMost + time.Duration(seconds)*time.Second // the node sends nothing while it samples
	c.transport.DialContext = newTransport(max(silence, silenceMost)).DialContext
	body, err := c.command(ctx, "profile", map[string]any{"kind": kind, "seconds": seconds})
	if err != nil {
		return nil, err
	}
	defer body.Close()
	profile, err := io.ReadAll(body)
	if err != nil {
		return nil, fmt.Errorf("lost the connection to %s: %w", c.base.Host, err)
	}
	return profile, nil
}

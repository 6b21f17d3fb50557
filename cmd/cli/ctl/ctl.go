// Package ctl implements the commands that talk to a running node over its HTTP API.
package ctl

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"kvferry/internal/certs"
	"kvferry/internal/printable"
)

// ExitCode is the error of a command that has already printed its result. Other errors exit with 1.
type ExitCode int

const (
	exitNegative ExitCode = 2 // no such room, a failed check or join, or a drain that aborted rooms
	exitPartial  ExitCode = 3 // some nodes did not answer
)

func (e ExitCode) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// AddCommands adds the commands to root, in two groups.
func AddCommands(root *cobra.Command) { addCommands(root, thisHost()) }

func addCommands(root *cobra.Command, h host) {
	group := func(id, title string, commands ...func(*options) *cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title})
		for _, build := range commands {
			o := &options{host: h}
			c := build(o)
			c.GroupID = id
			o.addTo(c)
			root.AddCommand(c)
		}
	}
	group(inspectGroup, "Inspect a running cluster:", membersCommand, enginesCommand, pairsCommand, roomsCommand, roomCommand, pagesCommand, eventsCommand)
	group("operate", "Operate a running node:", preflightCommand, profileCommand, joinCommand, forgetCommand, drainCommand, leaveCommand)
}

const inspectGroup = "inspect"

// options holds the flags that all commands share.
type options struct {
	host                             host
	address, tokenFile, node, output string
	tls                              certs.Files
}

func (o *options) json() bool { return o.output == "json" }

// addTo registers the shared flags, and makes the command's errors safe for a terminal.
func (o *options) addTo(c *cobra.Command) {
	nodeUsage, completeNode := "act on the node with this `name` on this host, and on no other", o.completeLocalNodes
	if c.GroupID == inspectGroup {
		nodeUsage, completeNode = "show only the node with this `name`", o.completeMembers
	}
	f := c.Flags()
	f.StringVar(&o.address, "address", "", "`host:port` or URL of a node's HTTP API (default $"+addressVariable+",\nor else this host's node, usually "+o.host.standard+")")
	f.StringVar(&o.tokenFile, "token-file", "", "`file` with the token that a node requires from another host or user\nfor changes, request IDs and the log (default $"+tokenVariable+")")
	o.addTLSFlags(f)
	f.StringVar(&o.node, "node", "", nodeUsage)
	f.StringVarP(&o.output, "output", "o", "text", "text or json")
	// Registration fails only for a flag that does not exist.
	_ = c.RegisterFlagCompletionFunc("node", completeNode)
	_ = c.RegisterFlagCompletionFunc("address", cobra.NoFileCompletions)
	_ = c.RegisterFlagCompletionFunc("output", cobra.FixedCompletions([]string{"text", "json"}, cobra.ShellCompDirectiveNoFileComp))
	if c.Args == nil {
		c.Args = cobra.NoArgs
	}
	if c.ValidArgsFunction == nil {
		c.ValidArgsFunction = cobra.NoFileCompletions
	}
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if o.output != "text" && !o.json() {
			return fmt.Errorf("--output is %q, want text or json", o.output)
		}
		if limit, err := f.GetInt("limit"); err == nil && limit < 1 {
			return fmt.Errorf("--limit is %d, want at least 1", limit)
		}
		err := run(c, args)
		if _, ok := errors.AsType[ExitCode](err); ok || err == nil {
			return err
		}
		return errors.New(printable.Text(err.Error()))
	}
}

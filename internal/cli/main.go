// Package cli implements the commands of the kvferry program: their flags, help and output.
package cli

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"

	"kvferry/internal/cli/ctl"
)

// gcPercent is the default for GOGC. KV caches are not on the Go heap, so the heap holds only tens of
// megabytes even with a thousand open rooms. At Go's default of 100, the collector would run many
// times per second.
const gcPercent = 400

// Main runs the program and exits. An empty version stands for the version of the Go module.
func Main(version string) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	code, text := exitOf(newRootCommand(version).Execute())
	if text != "" {
		fmt.Fprintln(os.Stderr, "kvferry: "+text)
	}
	os.Exit(code)
}

// Exit codes that scripts rely on.
const (
	exitFailure    = 1 // invalid input, or the command failed
	exitImpossible = 2 // well-formed deployments that cannot work, alone or together
)

// exitCode is the error of a command that has already printed why it failed.
type exitCode = ctl.ExitCode

// exitOf returns the exit code for a command's error, and the text that remains to be printed.
func exitOf(err error) (code int, text string) {
	if code, ok := errors.AsType[exitCode](err); ok || err == nil {
		return int(code), ""
	}
	return exitFailure, err.Error()
}

func newRootCommand(version string) *cobra.Command {
	root := &cobra.Command{
		Use:           "kvferry",
		Short:         "Carry KV caches from prefill to decode engines",
		Long:          "KVFerry carries the KV cache of a request from the prefill engines that computed it\nto the decode engines that continue it.",
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.AddCommand(newDemoCommand(), newRunCommand(), newConfigCommand(), newKeygenCommand(), newCheckCommand(), newPlanCommand(), newModelsCommand(), newDoctorCommand(), newSimCommand(), newBenchCommand(), newVersionCommand(version))
	root.AddGroup(&cobra.Group{ID: "local", Title: "Run, plan and measure:"})
	for _, c := range root.Commands() {
		if c.Name() != "version" {
			c.GroupID = "local"
		}
	}
	ctl.AddCommands(root)
	return root
}

// commit is set with -ldflags -X by the build of the Python package. Other builds have it in the version of the Go module.
var commit string

func newVersionCommand(version string) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if info, ok := debug.ReadBuildInfo(); ok && version == "" {
				version = info.Main.Version
			}
			line := "kvferry " + version
			if commit != "" {
				line += " (commit " + commit + ")"
			}
			_, err := fmt.Fprintln(c.OutOrStdout(), line)
			return err
		},
	}
}

// Package cli implements the commands of the kvferry program: their flags, help and output.
package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"

	"kvferry/cmd/cli/ctl"
	"kvferry/internal/printable"
	"kvferry/internal/release"
)

// gcPercent is the default for GOGC. KV caches are not on the Go heap, so without a queue the heap holds only tens of
// megabytes. At Go's default of 100, the collector would run many times per second.
const gcPercent = 400

// Main runs the program and exits. A version that is not empty replaces the release's number.
func Main(version string) {
	release.Number = cmp.Or(version, release.Number)
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	code, text := exitOf(newRootCommand().Execute())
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
	return exitFailure, printable.Lines(err.Error())
}

func newRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:           "kvferry",
		Short:         "Carry KV caches from prefill to decode engines",
		Long:          "KVFerry carries the KV cache of a request from the prefill engines that computed it\nto the decode engines that continue it.",
		SilenceUsage:  true,
		SilenceErrors: true,
		Version:       describeVersion(),
	}
	root.SetVersionTemplate("{{.Version}}\n")
	root.AddCommand(newDemoCommand(), newRunCommand(), newConfigCommand(), newKeygenCommand(), newCheckCommand(), newPlanCommand(), newModelsCommand(), newDoctorCommand(), newSimCommand(), newBenchCommand(), newVersionCommand())
	root.AddGroup(&cobra.Group{ID: "local", Title: "Run, plan and measure:"})
	for _, c := range root.Commands() {
		if c.Name() != "version" {
			c.GroupID = "local"
		}
	}
	ctl.AddCommands(root)
	root.AddCommand(newDeploymentsTopic())
	return root
}

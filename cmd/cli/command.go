package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"kvferry/internal/kernel"
	"kvferry/internal/printable"
)

// output is the --output flag.
type output string

// add registers the flag, and validates it before the command runs.
func (o *output) add(c *cobra.Command) {
	c.Flags().StringVarP((*string)(o), "output", "o", "text", "text or json")
	c.PreRunE = func(*cobra.Command, []string) error { return oneOf("output", string(*o), "text", "json") }
}

// print writes a result in the selected format. The text function may ignore write errors,
// because print returns the first one.
func (o output) print(w io.Writer, asJSON func(io.Writer) error, asText func(io.Writer)) error {
	if o == "json" {
		return asJSON(printable.JSONTo(w))
	}
	buffered := bufio.NewWriter(w)
	asText(printable.LinesTo(buffered))
	return buffered.Flush()
}

// jsonIndented returns a function that writes v as indented JSON.
func jsonIndented(v any) func(io.Writer) error {
	return func(w io.Writer) error {
		e := json.NewEncoder(w)
		e.SetEscapeHTML(false)
		e.SetIndent("", "  ")
		return e.Encode(v)
	}
}

// jsonLines returns a function that writes each value as one line of JSON.
func jsonLines[T any](values ...T) func(io.Writer) error {
	return func(w io.Writer) (err error) {
		for _, v := range values {
			err = cmp.Or(err, json.NewEncoder(w).Encode(v))
		}
		return err
	}
}

// newColumns starts a table with left-aligned, tab-separated columns.
func newColumns(w io.Writer, header string) *tabwriter.Writer {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, header)
	return t
}

// require returns an error that names a flag, its value and the wanted values, unless ok is true.
func require(ok bool, flag string, got any, want string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf("--%s is %v, want %s", flag, got, fmt.Sprintf(want, args...))
}

func inRange[T int | int64](flag string, got, low, high T) error {
	return require(low <= got && got <= high, flag, got, "%d to %d", low, high)
}

func oneOf(flag, got string, want ...string) error {
	last := len(want) - 1
	return require(slices.Contains(want, got), flag, strconv.Quote(got), "%s or %s", strings.Join(want[:last], ", "), want[last])
}

// inThisBuild refuses a --provider that needs Linux, before a child process meets that error.
func inThisBuild(provider string) error {
	if kernel.IsLinux || slices.Contains([]string{"", "tcp", "mem"}, provider) {
		return nil
	}
	return fmt.Errorf("provider %s %w", provider, kernel.ErrNotLinux)
}

// interruptible wraps a command so that SIGINT or SIGTERM cancels its context. A second signal
// kills the process, and its children then exit too.
func interruptible(run func(context.Context, *cobra.Command) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, _ []string) error {
		ctx, stop := signal.NotifyContext(c.Context(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		context.AfterFunc(ctx, stop)
		err := run(ctx, c)
		if err != nil && ctx.Err() != nil {
			return errors.New("interrupted")
		}
		return err
	}
}

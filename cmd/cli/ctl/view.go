package ctl

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
)

// view is the answer of a command that only reads.
type view struct {
	json     any
	draw     func(*screen)
	missing  []status.Missing
	hidden   string // see status.Rooms
	notFound bool
}

type query func(context.Context, *client) (view, error)

// shows makes c print the answer to q, once or with --watch.
func (o *options) shows(c *cobra.Command, q query) *cobra.Command {
	watch := c.Flags().BoolP("watch", "w", false, "keep the output up to date until interrupted")
	interval := c.Flags().Duration("interval", time.Second, "time between the updates of --watch")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *interval < intervalLeast {
			return fmt.Errorf("--interval is %v, want at least %v", *interval, intervalLeast)
		}
		node, err := o.anyNode()
		if err != nil {
			return err
		}
		v, err := q(c.Context(), node)
		if err != nil {
			return err
		}
		if !*watch {
			return o.printOnce(c.OutOrStdout(), v)
		}
		for c.Context().Err() == nil { // a watch outlasts a restart of the node
			if err := o.printFrame(c, v, err); err != nil {
				return err
			}
			time.Sleep(*interval)
			v, err = q(c.Context(), node)
		}
		return nil
	}
	return c
}

func (v view) drawAll(s *screen) {
	var unlisted []string
	for _, m := range v.missing {
		if m.OnlyPairs {
			unlisted = append(unlisted, m.Node)
		} else {
			s.hang("Incomplete: ", "node "+m.Node+" is missing: "+m.Why)
		}
	}
	if len(unlisted) > 0 {
		s.hang("Incomplete: ", "the pairs are too many to list together. Add --node NAME to see those of "+strings.Join(unlisted, ", ")+".")
	}
	s.gap()
	v.draw(s)
	if v.hidden != "" {
		s.gap()
		s.hang("", v.hidden)
	}
}

func (o *options) printOnce(w io.Writer, v view) error {
	switch err := o.print(w, v.json, "  ", v.drawAll); {
	case err != nil:
		return err
	case len(v.missing) > 0:
		return exitPartial
	case v.notFound:
		return exitNegative
	}
	return nil
}

// print writes a value as JSON, or else what draw adds to a screen.
func (o *options) print(w io.Writer, value any, indent string, draw func(*screen)) error {
	if o.json() {
		return writeJSON(w, value, indent)
	}
	s := newScreen(w)
	draw(s)
	return s.flush(w)
}

// printFrame prints one update of --watch: the view, or why there is none.
func (o *options) printFrame(c *cobra.Command, v view, failure error) error {
	w := c.OutOrStdout()
	if failure != nil {
		v = view{json: status.Error{Error: failure.Error()}, draw: func(s *screen) { s.hang("Retrying: ", failure.Error()) }}
	}
	if o.json() {
		return writeJSON(w, v.json, "")
	}
	s := newScreen(w)
	s.printf("%s at %s", c.CommandPath(), clock(time.Now()))
	v.drawAll(s)
	if s.height == 0 {
		s.gap()
		return s.flush(w)
	}
	const home, clearLine, clearBelow = "\x1b[H", "\x1b[K", "\x1b[J"
	_, err := io.WriteString(w, home+clearLine+strings.Join(shorten(s.lines, s.height-1), "\n"+clearLine)+"\n"+clearBelow)
	return err
}

// shorten replaces lines near the end with their count, so that the rest fits a height.
func shorten(lines []string, height int) []string {
	if len(lines) <= height || height < 1 {
		return lines
	}
	tail := min(tailLines, height/3)
	head := height - tail - 1
	return slices.Concat(lines[:head], []string{fmt.Sprintf("... %d more lines ...", len(lines)-head-tail)}, lines[len(lines)-tail:])
}

package ctl

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
)

func eventsCommand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use:   "events",
		Short: "Print the recent log entries of all nodes",
		Long:  "Print the recent log entries of all nodes from level info up, oldest first.\nEntries about rooms that completed are left out.",
	}
	following := c.Flags().BoolP("follow", "f", false, "keep printing new entries until interrupted")
	c.Flags().BoolVarP(following, "watch", "w", false, "the same as --follow")
	limit := c.Flags().Int("limit", 50, "maximum number of past entries")
	c.RunE = func(c *cobra.Command, _ []string) error {
		node, err := o.anyNode()
		if err != nil {
			return err
		}
		query := url.Values{"limit": {strconv.Itoa(*limit)}}
		show := func(e status.Event) error {
			return o.print(c.OutOrStdout(), e, "", func(s *screen) { drawEvent(s, e) })
		}
		if *following {
			if err := follow(c.Context(), node, "events", query, show); err != nil {
				return err
			}
			return fmt.Errorf("the node at %s ended the stream", node.base.Host)
		}
		events, err := get[[]status.Event](c.Context(), node, "events", query)
		for i := 0; err == nil && i < len(events); i++ {
			err = show(events[i])
		}
		return err
	}
	return c
}

func drawEvent(s *screen, e status.Event) {
	text := e.Node + ": " + e.Message
	for _, key := range slices.Sorted(maps.Keys(e.Fields)) {
		value := e.Fields[key]
		if strings.ContainsAny(value, ` "=`) {
			value = strconv.Quote(value)
		}
		text += prefixed(" "+key+"=", value)
	}
	s.hang(fmt.Sprintf("%s %-5s ", e.Time.Local().Format("01-02 15:04:05.000"), strings.ToUpper(e.Level)), text)
}

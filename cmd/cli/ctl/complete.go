package ctl

import (
	"context"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/actors/observe/status"
)

// plainWord matches what is safe to hand to a shell's completion script, which may expand it.
var plainWord = regexp.MustCompile(`^\w[\w.:-]*$`)

// complete returns the words that list offers and that start with prefix. Errors give no words.
func (o *options) complete(prefix string, list func(ctx context.Context, c *client, offer func(string))) (words []string, _ cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(context.Background(), completionWait)
	defer cancel()
	if c, err := o.anyNode(); err == nil {
		seen := map[string]bool{}
		list(ctx, c, func(word string) {
			if strings.HasPrefix(word, prefix) && plainWord.MatchString(word) && !seen[word] {
				words, seen[word] = append(words, word), true
			}
		})
	}
	return words, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
}

func (o *options) completeRooms(_ *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return o.complete(prefix, func(ctx context.Context, c *client, offer func(string)) {
		for _, state := range []string{"all", "failed"} {
			list, _ := c.rooms(ctx, state, "", entriesDefault)
			for _, r := range list.Rooms {
				offer(idOf(r))
				if prefix != "" {
					offer(r.RequestID)
				}
			}
		}
	})
}

func (o *options) completeMembers(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return o.complete(prefix, func(ctx context.Context, c *client, offer func(string)) {
		cluster, _ := get[status.Cluster](ctx, c, "cluster", nil)
		for _, m := range cluster.Members {
			offer(m.Name)
		}
	})
}

func (o *options) completeLocalNodes(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return o.complete(prefix, func(ctx context.Context, c *client, offer func(string)) {
		self, _ := get[status.Node](ctx, c, "node", nil)
		offer(self.Name)
		for _, n := range o.host.engineNodes() {
			offer(n.name)
		}
	})
}

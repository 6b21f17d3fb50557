package cluster

import (
	"context"
	"strings"
	"testing"
)

// The metadata of a node without engines fits even if every field has its maximum length. Start rejects a
// longer field, and reports both its length and the limit.
func TestStartAcceptsOnlyMetadataThatFits(t *testing.T) {
	config := Config{
		Name: strings.Repeat("n", NameMax), Label: strings.Repeat("l", NameMax),
		Address: strings.Repeat("h", addressMax-5) + ":8090", Bind: "127.0.0.1:0",
	}
	g, err := Start(context.Background(), config, func(Event) {})
	if err != nil {
		t.Fatal(err)
	}
	if n := len(g.list.LocalNode().Meta); n == 0 || n > MetaMax {
		t.Errorf("metadata has %d bytes, want 1 to %d", n, MetaMax)
	}
	if err := g.Close(); err != nil {
		t.Error(err)
	}
	for what, change := range map[string]func(*Config){
		"name: got 65 bytes, want 1 to 64":         func(c *Config) { c.Name += "n" },
		"label: got 65 bytes, want 1 to 64":        func(c *Config) { c.Label += "l" },
		"address: got 256 bytes, want at most 255": func(c *Config) { c.Address = "h" + c.Address },
	} {
		c := config
		change(&c)
		if _, err := Start(context.Background(), c, func(Event) {}); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("got %v, want %q", err, what)
		}
	}
}

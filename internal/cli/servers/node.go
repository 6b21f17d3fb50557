package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvferry/internal/paths"
	"kvferry/kv"
	"kvferry/messages"
)

// node is what a command's variables say of the node that its server starts.
type node struct {
	paths.Policy
	allowed []string // providers
	text    string   // the variables behind these fields
}

// providers lists all providers, fastest first.
var providers = []string{paths.SameHost, paths.Card, "tcp"}

// ofNodes holds the settings that two nodes must share. Files may lie elsewhere on each host.
var ofNodes = []fact{
	{"KVFERRY_CLUSTER", func(s *server) string { return cmp.Or(s.values["$KVFERRY_CLUSTER"], "kvferry") }},
	{"KVFERRY_GOSSIP_KEY_FILE", hasAny("$KVFERRY_GOSSIP_KEY_FILE")},
	{"KVFERRY_TLS_CERT", hasAny("$KVFERRY_TLS_CERT")},
	{"KVFERRY_ACTORS_CERT", hasAny("$KVFERRY_ACTORS_CERT", "$KVFERRY_TLS_CERT")},
}

func hasAny(variables ...string) func(*server) string {
	return func(s *server) string {
		if slices.ContainsFunc(variables, func(name string) bool { return s.values[name] != "" }) {
			return "one"
		}
		return "none"
	}
}

// nodeOf returns nil if the node's settings lie in a file, a script, another process or variables of the shell.
func nodeOf(v values) (*node, error) {
	var given []string
	list := func(name string) []string {
		if v["$"+name] != "" {
			given = append(given, name+"="+v["$"+name])
		}
		return strings.FieldsFunc(v["$"+name], func(r rune) bool { return strings.ContainsRune("[], ", r) })
	}
	allowed, ways, required, verify := list("KVFERRY_PROVIDERS"), list("KVFERRY_PATHS"), list("KVFERRY_REQUIRE"), list("KVFERRY_VERIFY")
	n := &node{allowed: allowed, text: cmp.Or(strings.Join(given, " "), "the defaults")}
	if v["$KVFERRY_CONFIG"] != "" || v["$KVFERRY_ENGINE_SOCKET"] != "" || v.on(moreVariables) || expansion.MatchString(n.text) {
		return nil, nil
	}
	if len(allowed) == 0 {
		n.allowed = providers
	}
	for _, name := range allowed {
		if !slices.Contains(providers, name) {
			return nil, fmt.Errorf("KVFERRY_PROVIDERS: got %q, want some of %s", name, strings.Join(providers, ", "))
		}
	}
	var err error
	n.Policy, err = paths.Parse(ways, required, strings.Join(verify, ","), providers)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", n.text, err)
	}
	return n, nil
}

func (n *node) accepts(provider string) bool {
	return slices.Contains(n.allowed, provider) && (n.Providers == nil || slices.Contains(n.Providers, provider))
}

// misfits returns where one node demands what the other rules out, whatever hardware they have.
func misfits(p, d *node) (reasons []kv.Reason) {
	refuse := func(field, what string) {
		reasons = append(reasons, kv.Reason{Field: field, Prefill: p.text, Decode: d.text,
			Text: fmt.Sprintf("both sides must allow %s: prefill has %s, decode %s", what, p.text, d.text)})
	}
	unverified := p.Verify == messages.Verify_VERIFY_OFF || d.Verify == messages.Verify_VERIFY_OFF
	if unverified && (p.RequireVerified || d.RequireVerified) {
		refuse("KVFERRY_VERIFY", "the verification that one requires")
	}
	shared := func(provider string) bool { return p.accepts(provider) && d.accepts(provider) }
	direct := !p.NoDirect && !d.NoDirect && shared(paths.Card)
	ring := !p.NoRing && !d.NoRing && !p.RequireDirect && !d.RequireDirect
	linked := p.Peer && d.Peer || p.Fabric && d.Fabric
	switch {
	case !slices.ContainsFunc(providers, shared):
		refuse("KVFERRY_PROVIDERS", "one provider")
	case !direct && !ring && !linked:
		refuse("KVFERRY_PATHS", "one path")
	}
	return reasons
}

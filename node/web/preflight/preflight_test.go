package preflight

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"kvferry/actors/observe/status"
)

func TestPlan(t *testing.T) {
	// An instance is written NAME/MODEL/REVISION/NODES. A failed check starts with "!".
	for name, tc := range map[string]struct{ instances, missing, want string }{
		"no engines":            {"", "c", "a b !c a>b b>a"},
		"a two-node instance":   {"p/m/1/a d/m/1/bc", "", "a b c p+d a>c a>b"},
		"two models on purpose": {"p/m/1/a d/m/1/b p2/n/1/b d2/n/1/c", "", "a b c p+d p2+d2 a>b b>c"},
		"a rollout":             {"p/m/1/a d/m/1/b p2/m/2/b d2/m/2/c", "", "a b c p+d p2+d2 a>b b>c"},
		"main beside none":      {"p/m/main/a d/m/main/b p2/m//b d2/m//c", "", "a b c p+d !p+d2 !p2+d p2+d2 a>c a>b b>c"}, // one model, whose pairs are not ready
		"a stray model":         {"p/m/1/a d/m/1/b d2/n/1/b", "", "a b c p+d !p+d2 a>b"},
		"one side only":         {"p/m/1/a", "c", "a b !c !p+ a>b b>a"},
	} {
		var routes status.Routes
		if tc.missing != "" {
			routes.Missing = []status.Missing{{Node: tc.missing, Why: "frozen"}}
		}
		for text := range strings.FieldsSeq(tc.instances) {
			f := strings.Split(text, "/")
			routes.Instances = append(routes.Instances, status.Instance{Name: f[0], Model: f[1], ModelRevision: f[2], Nodes: strings.Split(f[3], "")})
		}
		for _, p := range routes.Instances {
			for _, d := range routes.Instances {
				if p.Name[0] == 'p' && d.Name[0] == 'd' {
					routes.Pairs = append(routes.Pairs, status.Route{Prefill: p.Name, Decode: d.Name, Ready: p.Model == d.Model && p.ModelRevision == d.ModelRevision})
				}
			}
		}
		var got []string
		for _, c := range Plan([]string{"a", "b", "c"}, routes, nil, nil, Outside{}) {
			text := c.From + map[string]string{"fit": "+", "data": ">"}[c.Kind] + c.To
			if !c.OK && c.Kind != "data" {
				text = "!" + text
			}
			got = append(got, text)
		}
		if strings.Join(got, " ") != tc.want {
			t.Errorf("%s: got %v, want %s", name, got, tc.want)
		}
	}
}

func TestEveryNodeOfALargeClusterSendsAndReceives(t *testing.T) {
	var nodes []string
	for i := range 1000 {
		nodes = append(nodes, fmt.Sprint(i))
	}
	paths, from, to := barePaths(nodes), map[string]bool{}, map[string]bool{}
	for p := range paths {
		from[p.from], to[p.to] = true, true
	}
	if len(paths) > bareChecksMost || len(from) != 1000 || len(to) != 1000 {
		t.Errorf("got %d paths from %d nodes to %d", len(paths), len(from), len(to))
	}
}

func TestVerifyComparesEveryByte(t *testing.T) {
	p := newPattern([32]byte{1}, 1)
	source, target := make([]byte, p.size(sourceStride)), make([]byte, p.size(targetStride))
	p.noise(sourceStride).Read(source)
	p.noise(targetStride).Read(target)
	for row := range pageRows {
		if p.verify(target) == nil {
			t.Fatalf("accepted with only %d rows", row)
		}
		copy(target[margin+row*targetStride:], source[margin+row*sourceStride:][:rowBytes])
	}
	if err := p.verify(target); err != nil {
		t.Fatal(err)
	}
	for i := range target {
		target[i] ^= 1
	}
	want := fmt.Sprintf("%d in the rows and %d around", pageRows*rowBytes, len(target)-pageRows*rowBytes)
	if err := p.verify(target); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestAPreflightThatSkipsChecksReturnsAnError(t *testing.T) {
	plan := []status.Check{{Kind: "pair"}, {Kind: "pair"}, {Kind: "pair"}}
	for stopAfter := range len(plan) - 1 {
		ctx, cancel := context.WithCancel(context.Background())
		reported := 0
		err := New(Config{}).Run(ctx, plan, nil, 0, func(status.Check) error {
			if reported++; reported > stopAfter {
				cancel()
			}
			return nil
		})
		if cancel(); !errors.Is(err, context.Canceled) {
			t.Errorf("%d of %d checks were reported: got error %v, want the context's", reported, len(plan), err)
		}
	}
}

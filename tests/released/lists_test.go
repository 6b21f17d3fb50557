package released

import (
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma/verbs/control"
)

// Nodes of two releases exchange these during a rolling update. api.txt has their Go names, but not their numbers.
func TestReleasedMessagesBetweenNodesStay(t *testing.T) {
	Check(t, "cluster.txt", append(Messages(messages.File_kvferry_v1_kvferry_proto), Messages(control.File_kvferry_verbs_v1_control_proto)...), nil)
}

func TestReleasedAlertsAndSpansStay(t *testing.T) {
	now := named("alerts", "alert", inFile(t, "examples/monitoring/alerts.yml", `- alert: (\w+)`))
	now = append(now, named("traces", "span or attribute", Product(t).of("tracing").Strings(`kvferry\.\w+|error\.type`))...)
	Check(t, "monitoring.txt", now, nil)
}

func TestReleasedDeploymentsStay(t *testing.T) {
	now := named("keys of a deployment", "key", deploymentKeys(Product(t).of("kvfile")))
	for _, m := range kv.Models() {
		now = append(now, Name{In: "built-in models", Name: m.ID, Is: "model"})
	}
	Check(t, "deployments.txt", now, nil)
}

func TestReleasedMakeTargetsStay(t *testing.T) {
	now := named("make", "target", inFile(t, "Makefile", `(?m)^(serve|wheels):`))
	Check(t, "make.txt", append(now, named("make", "variable", inFile(t, "Makefile", `(?m)^([A-Z_]+) \??=`))...), nil)
}

func named(in, is string, names []string) (all []Name) {
	for _, name := range names {
		all = append(all, Name{In: in, Name: name, Is: is})
	}
	return all
}

// inFile returns the first group of each match of a pattern in one of the module's files.
func inFile(t *testing.T, file, pattern string) (all []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(Root(t), file))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		all = append(all, m[1])
	}
	return all
}

// deploymentKeys returns the names of kvfile's fields: the first argument of count, scalar and text, and the name in a literal.
func deploymentKeys(s Source) (all []string) {
	for _, call := range nodes[*ast.CallExpr](s) {
		function := call.Fun
		if method, ok := function.(*ast.SelectorExpr); ok {
			function = method.Sel
		}
		if f, ok := function.(*ast.Ident); ok && slices.Contains([]string{"count", "scalar", "text"}, f.Name) {
			all = append(all, literal(call.Args[0]))
		}
	}
	for _, pair := range nodes[*ast.KeyValueExpr](s) {
		if key, ok := pair.Key.(*ast.Ident); ok && key.Name == "name" {
			all = append(all, literal(pair.Value))
		}
	}
	return slices.DeleteFunc(all, func(key string) bool { return key == "" })
}

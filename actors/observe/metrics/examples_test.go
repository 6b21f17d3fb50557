package metrics_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"kvferry/actors/observe/metrics"
	"kvferry/actors/observe/status"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

const (
	examples = "../../../examples/monitoring/"
	manual   = "../../../docs/reference.md"
	runbook  = "docs/troubleshooting.md"
)

var (
	selector = regexp.MustCompile(`\b((?:kvferry|process|go)_\w+|\w+_(?:total|seconds|bytes|bucket|sum|count))\b(?:\{([^}]*)\})?`)
	matcher  = regexp.MustCompile(`(\w+)(?:(?:=~|!~|!=|=)"([^"]*)")?`)
	labelUse = regexp.MustCompile(`\b(?:by|on|without|ignoring) \(([^)]*)\)|\{\{(\w+)\}\}|\$labels\.(\w+)|^label_values\(.*, (\w+)\)`)
	ofVLLM   = regexp.MustCompile(`(vllm:\w+?)(?:_total)?\b(?:\{[^}]*\})?`)
	valueUse = regexp.MustCompile("`(\\w+=\"\\w+\")`")
)

// vocabulary holds each exported {metric}, {metric, label} and {metric, label, value}. The metric "" stands for any.
type vocabulary map[[3]string]bool

// decodeScrape returns what a real decode node exports before its first room.
func decodeScrape(t *testing.T) (e exposition) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) { e = scrape(t, harness.NewOne(w).B.Metrics()) })
	lost := metrics.State{Node: status.Node{Lost: []status.Engine{{Role: status.Decode, Instance: "d"}}}}
	lost.Links = []status.Link{{Rails: &status.Rails{Local: status.Ports{Working: []string{"mlx5_0:1"}}}}}
	for line := range strings.Lines(string(scrape(t, metrics.Handler(metrics.NewRooms(), func(context.Context) metrics.State { return lost })))) {
		if strings.Contains(line, "kvferry_engine_lost_ranks") || strings.Contains(line, "kvferry_rail_links") { // a healthy node without RDMA has no such series
			e += exposition(line)
		}
	}
	return e
}

func vocabularyOf(e exposition) vocabulary {
	v := vocabulary{}
	for _, s := range selector.FindAllStringSubmatch(string(e), -1) {
		for _, name := range []string{s[1], strings.TrimSuffix(s[1], "_count"), ""} {
			v[[3]string{name}] = true
			for _, m := range matcher.FindAllStringSubmatch(s[2], -1) {
				v[[3]string{name, m[1]}], v[[3]string{name, m[1], m[2]}] = true, true
			}
		}
	}
	return v
}

// unknown returns the metrics, labels and values in a text that nodes do not export.
func (v vocabulary) unknown(text string) (found []string) {
	check := func(metric, matchers string) {
		for _, m := range matcher.FindAllStringSubmatch(matchers, -1) {
			for value := range strings.SplitSeq(m[2], "|") {
				if key := [3]string{metric, m[1], value}; !v[key] && m[1] != "job" && m[1] != "namespace" && m[1] != "instance" { // Prometheus adds these
					found = append(found, fmt.Sprint(key))
				}
			}
		}
	}
	for _, s := range selector.FindAllStringSubmatch(text, -1) {
		if !v[[3]string{s[1]}] {
			found = append(found, s[1])
		}
		check(s[1], s[2])
		for _, use := range labelUse.FindAllStringSubmatch(text, -1) {
			check(s[1], strings.Join(use[1:], " "))
		}
	}
	for _, use := range valueUse.FindAllStringSubmatch(text, -1) {
		check("", use[1])
	}
	return found
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// query is an alert rule, a target of a panel, or a variable of the dashboard.
type query struct {
	Alert, Expr, Query string
	Legend             string `yaml:"legendFormat"`
	Annotations        struct {
		Summary, Runbook string
		URL              string `yaml:"runbook_url"`
	}
}

func queries(t *testing.T, name string) []query {
	t.Helper()
	var file struct {
		Groups     []struct{ Rules []query }
		Panels     []struct{ Targets []query }
		Templating struct{ List []query }
	}
	err := yaml.Unmarshal([]byte(read(t, examples+name)), &file)
	all := file.Templating.List
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	for _, p := range file.Panels {
		all = append(all, p.Targets...)
	}
	if err != nil || len(all) < 10 {
		t.Fatalf("%s: got %d queries, error %v", name, len(all), err)
	}
	return all
}

func TestExamplesAndManualMatchWhatNodesExport(t *testing.T) {
	e, page := decodeScrape(t), read(t, manual)
	_, page, _ = strings.Cut(page, "\n## Metrics\n") // earlier sections have JSON fields that look like metrics
	v, texts := vocabularyOf(e), strings.Split(page+read(t, examples+"alerts_test.yml"), "\n")
	for _, q := range append(queries(t, "alerts.yml"), queries(t, "dashboard.json")...) {
		texts = append(texts, strings.Join([]string{q.Query, q.Expr, q.Legend, q.Annotations.Summary}, " "))
	}
	v[[3]string{"kvferry_engine_enrolled", "role", status.Prefill}] = true // the scrape is a decode node's
	connector := read(t, "../../../python/kvferry/vllm/metrics.py") + read(t, "../../../python/kvferry/vllm/tokens/hooks.py")
	for _, text := range texts {
		for _, m := range ofVLLM.FindAllStringSubmatch(text, -1) {
			if !strings.Contains(connector, `"`+m[1]+`"`) {
				t.Errorf("vLLM's connector does not export %s, used in: %s", m[1], text)
			}
		}
		if unknown := v.unknown(ofVLLM.ReplaceAllString(text, "")); unknown != nil {
			t.Errorf("no node exports %v, used in: %s", unknown, text)
		}
	}
	documented := vocabularyOf(exposition(page))
	for _, m := range regexp.MustCompile(`# TYPE (kvferry_\w+)`).FindAllStringSubmatch(string(e), -1) {
		for key := range v {
			if key[0] == m[1] && key[2] == "" && !documented[key] {
				t.Errorf("%s lacks %v", manual, key)
			}
		}
	}
}

func TestTheCheckFindsEachKindOfWrongName(t *testing.T) {
	v := vocabularyOf(decodeScrape(t))
	for _, text := range []string{
		`kvferry_room_total`, `kvfery_rooms_total`, `kvferry_rooms_total{class="bug"}`, `kvferry_rooms_total{outcome=~"failed|lost"}`,
		`sum by (stage) (kvferry_rooms_total)`, `kvferry_links {{peer}}`, `kvferry_links {{ $labels.role }}`,
		`label_values(kvferry_node_info, node)`, "`class=\"slow\"`",
	} {
		if v.unknown(text) == nil {
			t.Errorf("the check accepts %s", text)
		}
	}
}

func TestEachAlertHasAParagraphAndARuleTest(t *testing.T) {
	alerts, page := queries(t, "alerts.yml"), read(t, "../../../"+runbook)
	for _, a := range alerts {
		if want := runbook + "#" + strings.ToLower(a.Alert); a.Annotations.Runbook != want || !strings.HasSuffix(a.Annotations.URL, "/"+want) {
			t.Errorf("%s links to %s and %s, want %s", a.Alert, a.Annotations.Runbook, a.Annotations.URL, want)
		}
		if !regexp.MustCompile("### " + a.Alert + `\n\n\w`).MatchString(page) {
			t.Errorf("%s has no paragraph in %s", a.Alert, runbook)
		}
		if !strings.Contains(read(t, examples+"alerts_test.yml"), `labels: '{alertname="`+a.Alert+`"`) {
			t.Errorf("%s fires in no rule test", a.Alert)
		}
	}
	if got := strings.Count(page, "### KVFerry"); got != len(alerts) {
		t.Errorf("%s describes %d alerts, want %d", runbook, got, len(alerts))
	}
}

func TestPromtoolAcceptsMetricsRulesAndDashboard(t *testing.T) {
	extent.Slow(t)
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool is not installed: it comes with Prometheus")
	}
	rules, path := "groups:\n- name: dashboard\n  rules:\n", filepath.Join(t.TempDir(), "dashboard.yml")
	for i, q := range queries(t, "dashboard.json") {
		if q.Expr != "" {
			rules += fmt.Sprintf("  - {record: query%d, expr: %q}\n", i, strings.ReplaceAll(q.Expr, "$__rate_interval", "1m"))
		}
	}
	if err := os.WriteFile(path, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	e := decodeScrape(t)
	for _, args := range [][]string{
		{"check", "metrics"}, {"check", "config", "--lint-fatal", "prometheus.yml"}, {"check", "rules", path}, {"test", "rules", "alerts_test.yml"},
	} {
		cmd := exec.Command("promtool", args...)
		cmd.Dir, cmd.Stdin = examples, strings.NewReader(string(e))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", cmd, err, out)
		}
	}
}

// With the Prometheus Operator, all deployments have one job, and a team's receiver takes only the alerts of its namespace.
func TestEachAlertFiresInItsNamespaceBesideAHealthyOne(t *testing.T) {
	extent.Slow(t)
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool is not installed: it comes with Prometheus")
	}
	tests, err := os.ReadFile(filepath.Join(examples, "alerts_test.yml"))
	if err != nil {
		t.Fatal(err)
	}
	rules, err := filepath.Abs(filepath.Join(examples, "alerts.yml"))
	if err != nil {
		t.Fatal(err)
	}
	series := strings.NewReplacer(`{job="healthy"`, `{namespace="healthy",job="kvferry"`, `{job=`, `{namespace="broken",job=`)
	others := strings.NewReplacer("[alerts.yml]", "["+rules+"]", "ALERTS{", `ALERTS{namespace="broken",`)
	var moved strings.Builder
	for line := range strings.Lines(string(tests)) {
		if strings.Contains(line, "series: '") {
			moved.WriteString(series.Replace(line))
		} else {
			moved.WriteString(others.Replace(line))
		}
	}
	path := filepath.Join(t.TempDir(), "tests.yml")
	if err := os.WriteFile(path, []byte(moved.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("promtool", "test", "rules", path).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

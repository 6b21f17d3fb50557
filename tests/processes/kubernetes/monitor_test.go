package kubernetes

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/ports"

	"go.yaml.in/yaml/v3"
)

// relabelings returns the rules that the Prometheus Operator makes of the component's PodMonitor. See its generatePodMonitorConfig.
func relabelings(t *testing.T) []item {
	var monitor struct {
		Spec struct {
			Selector struct {
				Exist []struct{ Key string } `yaml:"matchExpressions"`
			}
			Endpoints []struct {
				Port        string
				Relabelings []item
			} `yaml:"podMetricsEndpoints"`
		}
	}
	if err := yaml.Unmarshal([]byte(read(t, "examples/deploy/component/monitor.yaml")), &monitor); err != nil {
		t.Fatal(err)
	}
	const meta = "__meta_kubernetes_"
	endpoint, label := monitor.Spec.Endpoints[0], strings.ReplaceAll(monitor.Spec.Selector.Exist[0].Key, "/", "_")
	rules := []item{{"action": "keep", "source_labels": []string{meta + "pod_labelpresent_" + label}, "regex": "true"}}
	if endpoint.Port != "" {
		rules = append(rules, item{"action": "keep", "source_labels": []string{meta + "pod_container_port_name"}, "regex": endpoint.Port})
	}
	for target, from := range map[string]string{"namespace": "namespace", "container": "pod_container_name", "pod": "pod_name"} {
		rules = append(rules, item{"source_labels": []string{meta + from}, "target_label": target})
	}
	spelling := strings.NewReplacer("sourceLabels", "source_labels", "targetLabel", "target_label")
	for _, given := range endpoint.Relabelings {
		rule := item{}
		for key, value := range given {
			rule[spelling.Replace(key)] = value
		}
		rules = append(rules, rule)
	}
	return rules
}

// targets returns the job and the URL of each target of a Prometheus, or none if it does not answer yet.
func targets(address string) (found []string) {
	answer, err := http.Get("http://" + address + "/api/v1/targets")
	if err != nil {
		return nil
	}
	defer answer.Body.Close()
	var listed struct {
		Data struct {
			ActiveTargets []struct {
				Labels    struct{ Job string }
				ScrapeURL string
			}
		}
	}
	_ = json.NewDecoder(answer.Body).Decode(&listed) // it answers with text while it starts
	for _, target := range listed.Data.ActiveTargets {
		found = append(found, target.Labels.Job+" "+target.ScrapeURL)
	}
	slices.Sort(found)
	return found
}

func TestPrometheusFindsEachNodeOnce(t *testing.T) {
	succeed, dir := apiServer(t).mustIn(t), t.TempDir()
	const labelled = "labels: {kvferry/node: server}"
	const plain = "containers: [{name: main, image: a}]"
	succeed("kubectl create serviceaccount default")
	for i, p := range []struct{ ip, metadata, spec string }{
		{"192.0.2.1", labelled, plain},
		{"192.0.2.2", labelled, `initContainers: [{name: sidecar, image: a, restartPolicy: Always, ports: [{containerPort: 8000}]}],
 containers: [{name: main, image: a, ports: [{name: system, containerPort: 9090}, {name: nixl, containerPort: 19090}]}, {name: other, image: a}]`},
		{"192.0.2.3", labelled + `, annotations: {kvferry/port: "8998"}`, plain},
		{"192.0.2.4", labelled, "containers: [{name: main, image: a, ports: [{name: kvferry-http, containerPort: 7950}]}]"},
		{"2001:db8::5", labelled, plain},
		{"192.0.2.6", "labels: {app: router}", plain},
	} {
		succeed(fmt.Sprintf("kubectl create -f - <<END\n# a pod\n{apiVersion: v1, kind: Pod, metadata: {name: p%d, %s}, spec: {%s}}\nEND", i, p.metadata, p.spec))
		succeed(fmt.Sprintf(`kubectl patch pod p%d --subresource status -p '{"status": {"podIP": %q, "podIPs": [{"ip": %[2]q}]}}'`, i, p.ip))
	}

	nodes := httptest.NewServer(http.NotFoundHandler()) // as the proxy, it keeps the scrapes on loopback
	defer nodes.Close()
	config, err := yaml.Marshal(item{"scrape_configs": []item{{
		"job_name": "podMonitor", "proxy_url": nodes.URL, "relabel_configs": relabelings(t),
		"kubernetes_sd_configs": []item{{"role": "pod", "kubeconfig_file": succeed(`printf %s "$KUBECONFIG"`)}},
	}}})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir+"/prometheus.yml", config, 0o600); err != nil {
		t.Fatal(err)
	}
	address := fmt.Sprint("127.0.0.1:", ports.Free(t, 1))
	start(t, dir, "prometheus --web.listen-address "+address)

	var want []string
	for _, node := range []string{"192.0.2.1:7950", "192.0.2.2:7950", "192.0.2.3:8998", "192.0.2.4:7950", "[2001:db8::5]:7950"} {
		want = append(want, "kvferry http://"+node+"/metrics")
	}
	for end := time.Now().Add(time.Minute); !slices.Equal(targets(address), want); time.Sleep(time.Second) {
		if time.Now().After(end) {
			t.Fatalf("got the targets %q, want %q", targets(address), want)
		}
	}
}

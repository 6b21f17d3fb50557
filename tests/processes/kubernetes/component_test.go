package kubernetes

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

// operator has the definitions of PodMonitor and PrometheusRule.
const operator = "github.com/prometheus-operator/prometheus-operator@v0.85.0"

// anyFields defines a kind whose fields the API server does not check.
func anyFields(group, version, kind string) string {
	plural := strings.ToLower(kind) + "s"
	var versions []string
	for i, name := range strings.Fields(version) {
		versions = append(versions, fmt.Sprintf(
			"{name: %s, served: true, storage: %v, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}", name, i == 0))
	}
	return fmt.Sprintf(`kubectl create -f - <<END
# a definition
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %s.%s},
 spec: {group: %[2]s, scope: Namespaced, names: {kind: %s, plural: %[1]s}, versions: [%[4]s]}}
END`, plural, group, kind, strings.Join(versions, ", "))
}

func TestAnAPIServerAcceptsTheComponent(t *testing.T) {
	run := apiServer(t)
	succeed, dir := run.mustIn(t), t.TempDir()
	download, err := exec.Command("go", "mod", "download", "-json", operator).Output()
	var module struct{ Dir string }
	if err != nil || json.Unmarshal(download, &module) != nil {
		t.Fatalf("%s: %v: %s", operator, err, download)
	}
	for _, kind := range []string{"podmonitors", "prometheusrules"} {
		succeed("kubectl create -f " + module.Dir + "/example/prometheus-operator-crd/monitoring.coreos.com_" + kind + ".yaml")
	}
	succeed(anyFields("disaggregatedset.x-k8s.io", "v1", "DisaggregatedSet"))
	succeed(anyFields("nvidia.com", "v1alpha1 v1beta1", "DynamoGraphDeployment"))
	succeed("kubectl wait --for condition=established --timeout 60s crd --all")

	const kustomization = "printf 'resources: [servers.yaml]\\n' >kustomization.yaml"
	succeed("mkdir " + dir + "/mine && cp tests/processes/kubernetes/testdata/servers.yaml " + dir + "/mine && cd " + dir + "/mine && " + kustomization)
	if out := succeed("DEPLOYMENT=" + dir + "/mine\n" + commands(t)["Add the component"]); strings.Contains(out, "Warning") {
		t.Error(out)
	}

	if out := succeed(clients[0] + " apply -k " + dir + "/mine"); strings.Contains(out, "Warning") {
		t.Error(out)
	}
	rules := succeed("kubectl get prometheusrule kvferry -o yaml")
	if got, want := strings.Count(rules, "- alert: "), strings.Count(read(t, "examples/monitoring/alerts.yml"), "- alert: "); got != want {
		t.Errorf("got %d alerts, want %d", got, want)
	}

	for _, renaming := range []string{"s/    prefill:/    Prefill:/", "s/type: prefill/type: worker/", "s/type: decode/type: worker/", "s/modelserver/vllm/", "s/name: main,/name: vllm,/"} {
		script := "cd " + dir + "/mine; cp servers.yaml ../kept; sed -i '" + renaming + "' servers.yaml; trap 'cp ../kept servers.yaml' EXIT; kubectl kustomize ."
		if out, err := run(script); err == nil || !strings.Contains(out, "unable to find field") {
			t.Errorf("%s: got %v, want an error for servers that the component cannot find:\n%.300s", renaming, err, out)
		}
	}
}

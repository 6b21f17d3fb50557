package kubernetes

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// clients are the oldest kubectl that the page names, the last without sourceValue, and the newest.
var clients = []string{"kubectl-1.31", "kubectl-1.33", "kubectl-1.34"}

type item = map[string]any

type variable struct{ Name, Value string }

type metadata struct {
	Name   string
	Labels map[string]string
}

type source struct {
	Prefix       string
	ConfigMapRef metadata `yaml:"configMapRef"`
	SecretRef    metadata `yaml:"secretRef"`
}

type container struct {
	Name, Image    string
	Env            []variable
	EnvFrom        []source `yaml:"envFrom"`
	Ports          []item
	VolumeMounts   []item `yaml:"volumeMounts"`
	LivenessProbe  item   `yaml:"livenessProbe"`
	ReadinessProbe item   `yaml:"readinessProbe"`
	StartupProbe   item   `yaml:"startupProbe"`
}

type podSpec struct {
	Containers []container
	Volumes    []item
}

type pod struct {
	Metadata metadata
	Spec     podSpec
}

// manifest has the fields of all kinds in testdata, and of a ConfigMap.
type manifest struct {
	Metadata metadata
	Data     map[string]string
	Spec     struct {
		Template *pod
		Roles    []struct {
			Name string
			Spec struct {
				Set struct {
					Worker pod `yaml:"workerTemplate"`
				} `yaml:"leaderWorkerTemplate"`
			}
		}
		Env, Envs  []variable
		Services   map[string]service
		Components []struct {
			Name     string
			Template pod `yaml:"podTemplate"`
		}
	}
}

// deployment is what manifests amount to, once the operators have made their pods.
type deployment struct {
	pods       map[string]pod
	configMaps map[string]map[string]string
}

func deploy(t *testing.T, text string) deployment {
	d := deployment{map[string]pod{}, map[string]map[string]string{}}
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var m manifest
		if err := decoder.Decode(&m); errors.Is(err, io.EOF) {
			return d
		} else if err != nil {
			t.Fatal(err)
		}
		name := m.Metadata.Name
		if m.Data != nil {
			d.configMaps[name] = m.Data
		}
		if m.Spec.Template != nil {
			d.pods[name] = *m.Spec.Template
		}
		for _, role := range m.Spec.Roles {
			d.pods[name+"/"+role.Name] = role.Spec.Set.Worker
		}
		for key, s := range m.Spec.Services {
			d.pods[name+"/"+key] = operated(t, s.converted(t), m.Spec.Envs)
		}
		for _, c := range m.Spec.Components {
			d.pods[name+"/"+c.Name] = operated(t, c.Template, m.Spec.Env)
		}
	}
}

// environment returns a container's variables as the kubelet sets them. One variable stands for each source that is not in the manifests.
func (d deployment) environment(c container) map[string]string {
	all := map[string]string{}
	for _, from := range c.EnvFrom {
		data, known := d.configMaps[from.ConfigMapRef.Name]
		if !known {
			data = map[string]string{"FROM_" + from.ConfigMapRef.Name + from.SecretRef.Name: "set"}
		}
		for name, value := range data {
			all[from.Prefix+name] = value
		}
	}
	for _, v := range c.Env {
		all[v.Name] = v.Value
	}
	return all
}

// kustomized returns the test's servers with a prefix for their names, as llm-d's guides have one.
func kustomized(t *testing.T, client, components string) string {
	if _, err := exec.LookPath(client); err != nil {
		t.Skip("not every kubectl is installed: \".ci/run kubernetes\" installs them")
	}
	dir := t.TempDir()
	if err := errors.Join(
		os.CopyFS(dir, os.DirFS("testdata")),
		os.CopyFS(dir+"/kvferry", os.DirFS(root+"examples/deploy/component")),
		os.WriteFile(dir+"/kustomization.yaml", []byte("namePrefix: my-\nresources: [servers.yaml]\ncomponents: ["+components+"]\n"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(client, "kustomize", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", client, err, out)
	}
	return string(out)
}

func isServer(c container) bool { return strings.HasPrefix(c.Image, "engine") }

// without returns a list without one item, and whether it had that.
func without(list []item, added item) (rest []item, had bool) {
	for _, each := range list {
		if !reflect.DeepEqual(each, added) {
			rest = append(rest, each)
		}
	}
	return rest, len(rest) == len(list)-1
}

func TestTheComponentOnlyAddsToThePodsThatOperatorsMake(t *testing.T) {
	defaults := map[string]string{"KVFERRY_GOSSIP_KEY_FILE": "/etc/kvferry/gossip.key", "KVFERRY_HTTP": "0.0.0.0:7950"}
	mount := item{"name": "kvferry", "mountPath": "/etc/kvferry", "readOnly": true}
	volume := item{"name": "kvferry", "secret": item{"secretName": "kvferry"}}
	for _, client := range clients {
		t.Run(client, func(t *testing.T) {
			before, after := deploy(t, kustomized(t, client, "")), deploy(t, kustomized(t, client, "kvferry"))
			if len(before.pods) != 12 || len(after.pods) != 12 {
				t.Fatalf("got %d pods without the component and %d with it, want 12", len(before.pods), len(after.pods))
			}
			for name, was := range before.pods {
				is, serves := after.pods[name], slices.ContainsFunc(was.Spec.Containers, isServer)
				volumes, hasVolume := without(is.Spec.Volumes, volume)
				hasLabel := is.Metadata.Labels["kvferry/node"] != ""
				if hasVolume != serves || hasLabel != serves || !reflect.DeepEqual(volumes, was.Spec.Volumes) || len(is.Spec.Containers) != len(was.Spec.Containers) {
					t.Fatalf("%s: got %+v from %+v, want a label and a volume more for a server, and no other change", name, is, was)
				}
				for i, old := range was.Spec.Containers {
					c, where := is.Spec.Containers[i], fmt.Sprint(name, ", container ", old.Name)
					want := map[string]string{}
					if isServer(old) || name == "my-alpha/Frontend" { // it shares the graph's variables
						maps.Copy(want, defaults)
					}
					maps.Copy(want, before.environment(old))
					if got := after.environment(c); !maps.Equal(got, want) {
						t.Errorf("%s: got the variables %v, want %v", where, got, want)
					}
					mounts, hasMount := without(c.VolumeMounts, mount)
					c.Env, c.EnvFrom, c.VolumeMounts = old.Env, old.EnvFrom, mounts
					if hasMount != isServer(old) || !reflect.DeepEqual(c, old) {
						t.Errorf("%s: got %+v, want the ports, probes and mounts of %+v, and the key for a server", where, c, old)
					}
				}
			}
		})
	}
}

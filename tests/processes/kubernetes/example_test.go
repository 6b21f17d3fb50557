// Package kubernetes checks the manifests in examples/deploy. "scripts/engines vllm kubernetes" runs their containers.
package kubernetes

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

const root = "../../../"

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(root + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func parse(t *testing.T, text string) (objects []any) {
	t.Helper()
	for decoder := yaml.NewDecoder(strings.NewReader(text)); ; {
		var object any
		if err := decoder.Decode(&object); errors.Is(err, io.EOF) {
			return objects
		} else if err != nil {
			t.Fatal(err)
		}
		objects = append(objects, object)
	}
}

// setting returns the value that follows a key or a flag in servers.yaml.
func setting(t *testing.T, name string) string {
	t.Helper()
	found := regexp.MustCompile(name + `(?:: |=)(\S+)`).FindStringSubmatch(read(t, "examples/deploy/kubernetes/servers.yaml"))
	if found == nil {
		t.Fatalf("servers.yaml has no %s", name)
	}
	return found[1]
}

func TestTheServersDifferOnlyInNameAndRole(t *testing.T) {
	text := read(t, "examples/deploy/kubernetes/servers.yaml")
	objects := parse(t, strings.NewReplacer("decode", "prefill", "kv_consumer", "kv_producer").Replace(text))
	if len(objects) != 5 || !reflect.DeepEqual(objects[1:3], objects[3:]) {
		t.Errorf("want a ConfigMap, and the same Deployment and Service twice, got:\n%v", objects)
	}
}

// A hook that drains the node would refuse the requests in the server's queue.
func TestAPodOnlySleepsBeforeItsServersShutdownAndOutlastsBoth(t *testing.T) {
	hook := regexp.MustCompile(`preStop: {exec: {command: \[sleep, "(\d+)"]}}`).FindStringSubmatch(read(t, "examples/deploy/kubernetes/servers.yaml"))
	if hook == nil {
		t.Fatal("servers.yaml has no preStop hook that only sleeps")
	}
	grace, err1 := strconv.Atoi(setting(t, "terminationGracePeriodSeconds"))
	shutdown, err2 := strconv.Atoi(setting(t, "- --shutdown-timeout"))
	sleep, err3 := strconv.Atoi(hook[1])
	if err := errors.Join(err1, err2, err3); err != nil || grace <= sleep+shutdown {
		t.Errorf("%d s do not cover a sleep of %d s and a shutdown of %d s: %v", grace, sleep, shutdown, err)
	}
}

func TestThePolicyClosesExactlyTheNodesOwnPorts(t *testing.T) {
	var policy struct {
		Spec struct {
			Ingress []struct {
				From  []any
				Ports []struct {
					Protocol string
					Port     int
					EndPort  int `yaml:"endPort"`
				}
			}
		}
	}
	if err := yaml.Unmarshal([]byte(read(t, "examples/deploy/kubernetes/network-policy.yaml")), &policy); err != nil {
		t.Fatal(err)
	}
	gossip := int(netip.MustParseAddrPort(setting(t, "KVFERRY_BIND")).Port())
	for _, protocol := range []string{"TCP", "UDP"} {
		var closed []int
		for port := 1; port <= 65535; port++ {
			open := false
			for _, rule := range policy.Spec.Ingress {
				open = open || len(rule.From)+len(rule.Ports) == 0
				for _, p := range rule.Ports {
					open = open || len(rule.From) == 0 && p.Protocol == protocol && p.Port <= port && port <= max(p.Port, p.EndPort)
				}
			}
			if !open {
				closed = append(closed, port)
			}
		}
		if got, want := fmt.Sprint(closed), fmt.Sprint([]int{gossip, gossip + 1, gossip + 2, gossip + 3}); got != want {
			t.Errorf("%s: got the closed ports %.100s, want %s", protocol, got, want)
		}
	}
}

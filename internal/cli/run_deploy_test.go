package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"gopkg.in/yaml.v3"

	"kvferry/messages"
)

// deployFile returns the text of a file in examples/deploy. It replaces directories in that text, such as
// /etc/kvferry, with dir. It also writes a gossip key to dir.
func deployFile(t *testing.T, name, dir string) string {
	t.Helper()
	text, err := os.ReadFile("../../examples/deploy/" + name)
	noError(t, err)
	noError(t, os.WriteFile(dir+"/gossip.key", []byte(strings.Repeat("A", 43)+"=\n"), 0o600))
	return regexp.MustCompile(`/etc/kvferry|/run/kvferry|/usr/local/bin`).ReplaceAllLiteralString(string(text), dir)
}

// lineAfter returns the rest of the first line that begins with prefix, without a comment.
func lineAfter(t *testing.T, text, prefix string) string {
	t.Helper()
	found := regexp.MustCompile(`(?m)^` + prefix + `(.*?)( #.*)?$`).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("no line begins with %s in:\n%s", prefix, text)
	}
	return found[1]
}

// checkOutlastsDrain checks that seconds is at least drain-timeout plus leaveWait. file is the text of a
// settings file.
func checkOutlastsDrain(t *testing.T, seconds, file string) {
	t.Helper()
	limit, _ := time.ParseDuration(seconds + "s")
	if drain, err := time.ParseDuration(lineAfter(t, file, "drain-timeout: ")); err != nil || limit < drain+leaveWait {
		t.Errorf("%s s do not cover a drain of %v: %v", seconds, drain, err)
	}
}

func TestTheUnitStartsReloadsAndStopsANode(t *testing.T) {
	dir := socketDir(t)
	unit, file := deployFile(t, "kvferry.service", dir), deployFile(t, "kvferry.yaml", dir)
	program, err := os.Executable()
	noError(t, errors.Join(err, os.Symlink(program, dir+"/kvferry"),
		os.WriteFile(dir+"/kvferry.yaml", []byte(file), 0o600), os.WriteFile(dir+"/kvferry.service", []byte(unit), 0o644)))
	checkOutlastsDrain(t, lineAfter(t, unit, "TimeoutStopSec="), file)

	// "KVFERRY_JOIN=," overrides the file's join addresses with an empty list, because the test must not
	// contact the example's hosts.
	p := supervise(t, "/", []string{"KVFERRY_BIND=127.0.0.1:0", "KVFERRY_JOIN=,", "WATCHDOG_USEC=90000"}, strings.Fields(lineAfter(t, unit, "ExecStart="))[1:]...)
	p.notified.await(t, "(?s)^READY=1.*WATCHDOG=1WATCHDOG=1")
	attachAt(t, lineAfter(t, file, "engine-socket: "), "p", messages.Role_ROLE_PREFILL)
	for _, line := range regexp.MustCompile(`(?m)^ExecReload=(?:/bin/)?(.*)`).FindAllStringSubmatch(unit, -1) {
		reload := exec.Command("sh", "-c", line[1])
		reload.Env = append(p.Environ(), fmt.Sprint("MAINPID=", p.Process.Pid))
		if out, err := reload.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", line[0], err, out)
		}
	}
	p.log.await(t, "settings reloaded")
	noError(t, p.Process.Signal(syscall.SIGTERM))
	p.awaitSuccess(t)

	t.Run("verify", func(t *testing.T) {
		out, err := exec.Command("systemd-analyze", "verify", dir+"/kvferry.service").CombinedOutput()
		if errors.Is(err, exec.ErrNotFound) {
			t.Skip(err)
		}
		if err != nil || strings.Contains(string(out), "kvferry.service") { // an unknown key is only a warning
			t.Errorf("%v: %s", err, out)
		}
	})
}

// manifest is a part of a Kubernetes object.
type manifest struct{ value any }

// at follows a path of keys and indexes.
func (m manifest) at(path string) manifest {
	for step := range strings.SplitSeq(path, "/") {
		if i, err := strconv.Atoi(step); err == nil {
			m = m.items()[i]
		} else {
			fields, _ := m.value.(map[string]any)
			m.value = fields[step]
		}
	}
	return m
}

func (m manifest) items() (all []manifest) {
	for _, item := range m.value.([]any) {
		all = append(all, manifest{item})
	}
	return all
}

func (m manifest) String() string  { return fmt.Sprint(m.value) }
func (m manifest) words() []string { return strings.Fields(strings.Trim(m.String(), "[]")) }

// sidecarPod acts as the kubelet for one deployment, with free ports on loopback.
type sidecarPod struct {
	*supervised
	spec manifest
}

func startSidecar(t *testing.T, name, join string) sidecarPod {
	dir, objects := socketDir(t), map[string]manifest{}
	for decoder := yaml.NewDecoder(strings.NewReader(deployFile(t, "kubernetes.yaml", dir))); ; {
		var m manifest
		err := decoder.Decode(&m.value)
		if errors.Is(err, io.EOF) {
			break
		}
		noError(t, err)
		objects[fmt.Sprint(m.at("kind"), m.at("metadata/name"))] = m
	}
	file, pod := objects["ConfigMap kvferry"].at("data/kvferry.yaml").String(), objects["Deployment "+name].at("spec/template/spec")
	noError(t, os.WriteFile(filepath.Join(dir, "kvferry.yaml"), []byte(file), 0o600))
	sidecar, service := pod.at("initContainers/0"), objects["Service "+strings.Trim(lineAfter(t, file, "join: "), "[]")]
	port := lineAfter(t, file, "http: 0.0.0.0:")
	for i, c := range []struct {
		got  manifest
		want string
	}{
		{service.at("spec/clusterIP"), "None"}, {service.at("spec/publishNotReadyAddresses"), "true"},
		{sidecar.at("restartPolicy"), "Always"}, {pod.at("shareProcessNamespace"), "true"}, {pod.at("securityContext/runAsUser"), "1000"},
		{sidecar.at("startupProbe/httpGet/port"), port}, {sidecar.at("livenessProbe/httpGet/port"), port}, {sidecar.at("readinessProbe/httpGet/port"), port},
		{sidecar.at("volumeMounts/0"), pod.at("containers/0/volumeMounts/0").String()},
		{manifest{port}, "7950"}, // the preStop hook uses the default address
	} {
		if c.got.String() != c.want {
			t.Errorf("%s, check %d: got %s, want %s", name, i, c.got, c.want)
		}
	}
	checkOutlastsDrain(t, pod.at("containers/0/lifecycle/preStop/exec/command/1").String(), file)
	checkOutlastsDrain(t, pod.at("terminationGracePeriodSeconds").String(), file)

	environ := []string{"KVFERRY_BIND=127.0.0.1:0", "KVFERRY_HTTP=127.0.0.1:0", "KVFERRY_JOIN=," + join, "KVFERRY_DRAIN_DELAY=10ms", "KVFERRY_PORT=tcp://127.0.0.1:1"}
	fields := map[string]string{"metadata.name": name + "-0", "status.podIP": "127.0.0.1"}
	for _, v := range sidecar.at("env").items() {
		environ = append(environ, v.at("name").String()+"="+cmp.Or(fields[v.at("valueFrom/fieldRef/fieldPath").String()], v.at("value").String()))
	}
	// environ overrides some of the file's values, so starting the node does not test those values.
	// Check the file separately, without environ.
	if code, _, stderr := kvferry("config", "check", dir+"/kvferry.yaml", "--advertise=127.0.0.1"); code != 0 {
		t.Error(stderr)
	}
	return sidecarPod{supervise(t, "/", environ, sidecar.at("args").words()...), pod}
}

func (p sidecarPod) awaitProbe(t *testing.T, probe string, passes bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		response, err := http.Get("http://" + p.httpAddress(t) + p.spec.at("initContainers/0/"+probe+"/httpGet/path").String())
		noError(t, err)
		if response.Body.Close(); (response.StatusCode == http.StatusOK) == passes {
			return
		}
	}
	t.Fatalf("%s: want passing to be %v:\n%s", probe, passes, &p.log)
}

func TestTheSidecarsStartThenPairThenDrain(t *testing.T) {
	var pods []sidecarPod
	join := ""
	for name, role := range map[string]messages.Role{"prefill": messages.Role_ROLE_PREFILL, "decode": messages.Role_ROLE_DECODE} {
		p := startSidecar(t, name, join)
		p.awaitProbe(t, "startupProbe", true) // before the engine starts
		if _, notifications := attachAt(t, p.spec.at("containers/0/env/0/value").String(), name, role); join != "" {
			notifications.await(t, "Ready:true")
		}
		pods, join = append(pods, p), p.log.await(t, `node started.*"`+name+`-0.*"gossip":"(.*?)"`)
	}
	for _, p := range pods {
		p.awaitProbe(t, "readinessProbe", true)
	}
	for _, p := range pods {
		hook := p.spec.at("initContainers/0/lifecycle/preStop/exec/command").words()
		if code, _, stderr := kvferry(append(hook[1:], "--address", p.httpAddress(t))...); code != 0 {
			t.Errorf("%s: exit code %d: %s", hook, code, stderr)
		}
		p.awaitProbe(t, "readinessProbe", false)
		p.awaitProbe(t, "livenessProbe", true)
		noError(t, p.Process.Signal(syscall.SIGTERM))
		p.awaitSuccess(t)
	}
}

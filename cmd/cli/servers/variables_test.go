package servers

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"kvferry/cmd/cli/settings"
	"kvferry/tests/support/extent"
)

func judgeVariables(e *engine, prefill, decode string) (*Verdict, error) {
	return Judge(e.name, "qwen3-8b", Command{Flags: prefill + " " + e.name + " serve --tp 2"}, Command{Flags: decode + " " + e.name + " serve --tp 2"})
}

func TestEachSettingThatTheNodeRefusesIsRefusedOrListed(t *testing.T) {
	extent.Slow(t)
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	refused := 0
	for _, setting := range settings.Load(flags, nil).Values() {
		name := "KVFERRY_" + strings.ToUpper(strings.ReplaceAll(setting.Key, "-", "_"))
		if name == "KVFERRY_ENGINE_SOCKET" { // with it, a server starts no node
			continue
		}
		for _, value := range []string{"30", "128", "-1", "70000", "1ms", "5s", "true", "a/b", "tcp", "tcp,tcp", "[tcp]", "127.0.0.1:1", "0.0.0.0:70000"} {
			_, ofNode := settings.Load(flags, []string{"KVFERRY_BIND=127.0.0.1:7946", name + "=" + value}).Config()
			v, err := judgeVariables(&sglang, name+"="+value, "")
			listed := err == nil && strings.Contains(fmt.Sprint(v.Unchecked), name)
			if (err == nil) != (ofNode == nil) && !listed {
				t.Errorf("%s=%s: got %v, and the node %v", name, value, err, ofNode)
			}
			if err != nil {
				refused++
			}
		}
	}
	if refused < 300 {
		t.Errorf("got %d refusals, want at least 300", refused)
	}
}

func TestBadVariablesAreNamed(t *testing.T) {
	for variables, want := range map[string]string{
		"KVFERRY_SILENCE_TIMEOUT=30":                               `KVFERRY_SILENCE_TIMEOUT: silence-timeout: got "30"`,
		"docker run -eKVFERRY_TCP_CONNECTIONS=128 image":           "KVFERRY_TCP_CONNECTIONS: tcp-connections: got 128",
		"docker run --env-file a -e KVFERRY_PEER_TIMEOUT=1s image": "KVFERRY_PEER_TIMEOUT",
		"KVFERRY_CONFIG=a.yaml KVFERRY_PATHS=$P KVFERRY_VERIFY=on": "KVFERRY_VERIFY",
		"KVFERRY_PROVIDERS=tcp KVFERRY_RDMA_DEVICE=mlx5_0":         "want providers to include verbs",
		"KVFERRY_TLS_CERT=/a":                                      "TLS needs tls-ca, tls-cert and tls-key",
		"KVFERRY_RING_MIB=4":                                       "KVFERRY_RING_MIB",
		"KVFERRY_RING_MIB=16385":                                   "KVFERRY_RING_MIB",
		"KVFERRY_HOST_OUTBOX=off":                                  "KVFERRY_HOST_OUTBOX",
		"KVFERRY_HOST_OUTBOX=0":                                    "",
		"KVFERRY_TRUST_ROUTER=true":                                "KVFERRY_TRUST_ROUTER",
		"KVFERRY_RING_MIB=1G":                                      "KVFERRY_RING_MIB",
		"VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT=0":                    "seconds above 0",
		"VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT=inf":                  "seconds above 0",
		"VLLM_GPU_NIC_PCIE_MAPPING=0=mlx5_0":                       "GPU=NIC",

		"KVFERRY_TLS_CERT=/a KVFERRY_CONFIG=a.yaml":                       "",
		"KVFERRY_TLS_CERT=/a KVFERRY_TLS_CA=$CA KVFERRY_TLS_KEY=$KEY":     "",
		"KVFERRY_ENGINE_SOCKET=/s KVFERRY_SILENCE_TIMEOUT=30":             "",
		"KVFERRY_RING_MIB=$MIB KVFERRY_ADVERTISE=$(POD_IP)":               "",
		"KVFERRY_RING_MIB=8 VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT=0.5":      "",
		"VLLM_GPU_NIC_PCIE_MAPPING='0000:17:00.0=18:00.0, 2A:0.0=3:0.1,'": "",
	} {
		_, err := judgeVariables(&vllm, variables, "")
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", variables, err, want)
		}
	}
	if _, err := judgeVariables(&sglang, "", "KVFERRY_RING_MIB=4"); !strings.Contains(fmt.Sprint(err), "--decode-flags: KVFERRY_RING_MIB") {
		t.Errorf("got %v, want an error for SGLang's ring", err)
	}
}

func TestTheSizesOfARingAreThoseOfThePlugIns(t *testing.T) {
	limits, err := os.ReadFile("../../../python/kvferry/limits.py")
	want := fmt.Sprintf("RING_BYTES_LEAST = %d << 20\nRING_BYTES_MOST = %d << 30\n", ringMiBLeast, ringMiBMost>>10)
	if err != nil || !strings.Contains(string(limits), want) {
		t.Errorf("limits.py lacks %q: %v", want, err)
	}
}

func TestVariablesThatACommandHidesAreListedAndRefuseNothing(t *testing.T) {
	for _, name := range []string{"KVFERRY_CLUSTER", "KVFERRY_GOSSIP_KEY_FILE", "KVFERRY_WEIGHTS", "KVFERRY_TRUST_ROUTER", "SGLANG_ENABLE_DISAGG_SAMPLING_MASK"} {
		for hiding, want := range map[string]string{
			"docker run -e NAME image":          "$" + name,
			"docker run --env NAME image":       "$" + name,
			"docker run --env=NAME image":       "$" + name,
			"docker run --env-file a.env image": "a.env",
			"docker run --env-file=a.env image": "a.env",
			"source a.env;":                     "a.env",
			"cd /a && . a.env;":                 "a.env",
		} {
			v, err := judgeVariables(&sglang, strings.ReplaceAll(hiding, "NAME", name), name+"=1")
			if err != nil || len(v.Reasons) > 0 || !strings.Contains(fmt.Sprint(v.Unchecked), "prefill's command: "+want) {
				t.Errorf("%s for %s: got %+v and %v, want no reason, and %s not checked", hiding, name, v, err, want)
			}
		}
		for _, showing := range []string{"docker run -e HF_TOKEN image", "source venv/bin/activate;"} {
			if v, err := judgeVariables(&sglang, strings.ReplaceAll(showing, "NAME", name), name+"=1"); err != nil || len(v.Reasons) != 1 {
				t.Errorf("%s for %s: got %+v and %v, want one reason", showing, name, v, err)
			}
		}
	}
	if v, err := judgeVariables(&sglang, "KVFERRY_CLUSTER=a docker run -e KVFERRY_CLUSTER image", "KVFERRY_CLUSTER=b"); err != nil || len(v.Reasons) != 1 {
		t.Errorf("got %+v and %v, want a reason for the value that Docker passes on", v, err)
	}
}

// The plug-in starts with each of them too.
func TestNoValueOfMooncakesPoolIsRefused(t *testing.T) {
	for _, value := range []string{"INTRA_NODE_NVLINK", "intra_node_nvlink", "NVLINK", "BAREX", "True", "false", ""} {
		variable := "SGLANG_MOONCAKE_CUSTOM_MEM_POOL=" + value
		for _, decode := range []string{variable, "SGLANG_CUSTOM_MEM_POOL=" + value, ""} {
			v, err := judgeVariables(&sglang, variable, decode)
			if err != nil || !v.Fit.Compatible() {
				t.Errorf("%s: got %+v and %v, want a fit", variable, v, err)
			}
		}
	}
}

func TestBothServersMustTrustTheRouterOrNeither(t *testing.T) {
	const name = "KVFERRY_TRUST_ROUTER"
	for _, e := range engines {
		for _, c := range []struct{ prefill, decode, want string }{
			{name + "=1", name + "=1", ""},
			{name + "=0", "", ""},
			{name + "=", name + "=0", ""},
			{name + "=1", name + "=$TRUST", ""},
			{name + "=1", "", name + ": prefill has 1, decode 0"},
			{name + "=0", name + "=1", name + ": prefill has 0, decode 1"},
		} {
			v, err := judgeVariables(e, c.prefill, c.decode)
			if err != nil || (len(v.Reasons) == 0) != (c.want == "") || !strings.Contains(fmt.Sprint(v.Reasons), c.want) {
				t.Errorf("%s %q: got %+v and %v", e.name, c, v, err)
			}
		}
		if _, err := judgeVariables(e, "", name+"=yes"); !strings.Contains(fmt.Sprint(err), name+`: got "yes", want 0 or 1`) {
			t.Errorf("%s: got %v, want an error for the value", e.name, err)
		}
	}
}

// A node gets its server's variables, and warns of those that resemble its own settings.
func TestTheNodeDoesNotWarnOfThePlugInsVariables(t *testing.T) {
	for _, e := range engines {
		for _, each := range e.variables {
			loaded := settings.Load(pflag.NewFlagSet("", pflag.ContinueOnError), []string{each.name + "=1"})
			if _, err := loaded.Config(); err != nil || len(loaded.Warnings) > 0 {
				t.Errorf("%s: got %v and the warnings %q", each.name, err, loaded.Warnings)
			}
		}
	}
}

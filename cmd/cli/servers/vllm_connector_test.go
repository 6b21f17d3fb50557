package servers

import (
	"fmt"
	"strings"
	"testing"
)

// wrapped returns the flag of Dynamo's recipes for KVBM. outer and inner are keys for the wrapper and for NixlConnector's entry.
func wrapped(outer, inner string) string {
	return `--kv-transfer-config {` + outer + `"kv_role":"kv_both","kv_connector_extra_config":{"connectors":[` +
		`{"kv_connector":"DynamoConnector","kv_connector_module_path":"kvbm.vllm_integration.connector","kv_role":"kv_both"},` +
		`{` + inner + `"kv_connector":"NixlConnector","kv_role":"kv_both"}]}}`
}

const (
	moduleKey = `"kv_connector_module_path":"kvferry.vllm",`
	pdKeys    = `"kv_connector":"PdConnector","kv_connector_module_path":"kvbm.vllm_integration.connector",`
)

func TestAConnectorThatCannotStartGetsOneAdvice(t *testing.T) {
	for prefill, want := range map[string]string{
		dynamo + wrapped(pdKeys, moduleKey):                                                   "is PdConnector, want MultiConnector",
		"vllm serve " + wrapped(pdKeys, moduleKey):                                            "is PdConnector, want MultiConnector",
		dynamo + wrapped(`"kv_connector":"PdConnector",`+moduleKey, ""):                       "is PdConnector, want MultiConnector",
		dynamo + both + ours + module:                                                         "is KVFerryConnector, want NixlConnector",
		"vllm serve " + both + module + "--kv-transfer-config.kv_connector MooncakeConnector": "is MooncakeConnector, want NixlConnector",
		// The other advice would drop the store.
		"vllm serve " + wrapped(`"kv_connector":"MultiConnector",`+moduleKey, ""): "move it into the entry of NixlConnector",
		dynamo + wrapped(`"kv_connector":"MultiConnector",`+moduleKey, moduleKey): "move it into the entry of NixlConnector",

		dynamo + wrapped(`"kv_connector":"MultiConnector",`, moduleKey): "",
		dynamo + both + nixl + module:                                   "",
		"vllm serve " + both + nixl + module:                            "",
		"vllm serve " + both + ours + module:                            "",
	} {
		v, err := Judge("vllm", "qwen3-32b", Command{Flags: prefill}, Command{Flags: both + nixl + module})
		if err != nil || len(v.Reasons) != min(1, len(want)) || !strings.Contains(fmt.Sprint(v.Reasons), want) {
			t.Errorf("%s: got %+v and %v, want %q", prefill, v, err, want)
		}
	}
}

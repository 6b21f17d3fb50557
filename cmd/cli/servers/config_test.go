package servers

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func FuzzModelConfig(f *testing.F) {
	f.Add(`{"model_type":"llama","num_hidden_layers":4,"num_attention_heads":8,"num_key_value_heads":2,"hidden_size":1024,"dtype":"bfloat16"}`)
	f.Add(`{"architectures":["A"],"text_config":{"n_layer":2,"n_head":2,"head_dim":8,"kv_lora_rank":512,"index_topk":NaN,"layer_types":["mamba"]}}`)
	f.Add(`{"n_layer":2,"n_head":2,"head_dim":8,"rope_scaling":{"type":"longrope","long_factor":[2]},"quantization_config":{"kv_cache_quant_algo":"fp8"}}`)
	folder := f.TempDir()
	f.Fuzz(func(t *testing.T, text string) {
		if err := os.WriteFile(filepath.Join(folder, "config.json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, e := range engines {
			v, err := Judge(e.name, folder, Command{Flags: "--tp 2"}, Command{})
			if err == nil && len(v.Reasons) == 0 && v.Fit != nil && !v.Fit.Compatible() {
				t.Errorf("%s: got no reason, and the caches do not fit", e.name)
			}
		}
	})
}

func TestAConfigIsReadOnceForBothServers(t *testing.T) {
	folder := t.TempDir()
	text := `{"num_hidden_layers":4,"num_attention_heads":8,"hidden_size":1024,"x":[` + strings.Repeat(`{"a":1},`, 20_000) + "0]}"
	if err := os.WriteFile(filepath.Join(folder, "config.json"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	once := testing.AllocsPerRun(1, func() { _, _ = readConfig(filepath.Join(folder, "config.json")) })
	all := testing.AllocsPerRun(1, func() {
		p, d := &server{values: map[string]string{}}, &server{values: map[string]string{"revision": "main"}}
		if err := new(Verdict).findModels(folder, p, d); err != nil {
			t.Error(err)
		}
	})
	if all > 1.5*once {
		t.Errorf("got %v allocations, want about the %v of one reading", all, once)
	}
}

package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const smallConfig = `{"model_type":"llama","architectures":["LlamaForCausalLM"],"num_hidden_layers":4,"num_attention_heads":8,"hidden_size":1024`

// saved writes a file into a new folder, and returns its path.
func saved(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// checkConfig returns the command that checks two servers with a config.json.
func checkConfig(config string) []string {
	return []string{"check", "--engine", "sglang", "--model", filepath.Dir(config), "--prefill-flags=--tp 2", "--decode-flags=--tp 2"}
}

func TestFilesPastTheirLimitsAreRefusedInOneLineThatNamesTheLimit(t *testing.T) {
	deployment := func(text string) []string {
		path := saved(t, "d.yaml", text)
		return []string{"check", "--prefill", path, "--decode", path}
	}
	manyValues := `,"x":[` + strings.Repeat("{},", 1<<20) + "{}]}"
	modelOpt := saved(t, "hf_quant_config.json", smallConfig+manyValues)
	if err := os.WriteFile(filepath.Join(filepath.Dir(modelOpt), "config.json"), []byte(smallConfig+"}"), 0o600); err != nil {
		t.Fatal(err)
	}
	aliased := func(first string) string {
		return "model:\n  id: m\n  components:\n    - &c " + first + "\n" + strings.Repeat("    - *c\n", 255) + "page_tokens: 64\n"
	}
	const expanded = "aliases expanded, want at most 1048576 bytes"
	for name, c := range map[string]struct {
		command []string
		want    string
	}{
		"values of config.json":          {checkConfig(saved(t, "config.json", smallConfig+manyValues)), "values, want at most 1048576"},
		"values of hf_quant_config.json": {checkConfig(modelOpt), "hf_quant_config.json: got about"},
		"bytes of config.json":           {checkConfig(saved(t, "config.json", smallConfig+`,"x":"`+strings.Repeat("y", 64<<20)+`"}`)), "at most 67108864 bytes"},
		"bytes of a deployment":          {deployment("x: [" + strings.Repeat("0,", 1<<19) + "0]\n"), "more than 1048576 bytes"},
		"aliases of many keys":           {deployment(aliased("{" + strings.Repeat("a,", 5000) + "}")), expanded},
		"aliases of a long name":         {deployment(aliased("{name: " + strings.Repeat("n", 10_000) + "}")), expanded},
		"an alias of itself":             {deployment("model: &m {id: m, components: [*m]}\npage_tokens: 1\n"), expanded},
	} {
		if code, _, stderr := kvferry(c.command...); code != 1 || !strings.Contains(stderr, c.want) || strings.Contains(stderr, "\n") {
			t.Errorf("%s: got exit code %d and %.300q, want 1 and one line with %q", name, code, stderr, c.want)
		}
	}
}

func TestAConfigThatListsEachQuantizedTensorPasses(t *testing.T) {
	tensors := make([]string, 70_000)
	for i := range tensors {
		tensors[i] = fmt.Sprintf(`"model.layers.%d.w":{"a":4,"b":4,"c":4,"d":4,"e":4,"f":4,"g":4,"h":4,"i":4}`, i)
	}
	config := saved(t, "config.json", smallConfig+`,"quantization_config":{`+strings.Join(tensors, ",")+"}}")
	if code, _, stderr := kvferry(checkConfig(config)...); code != 0 {
		t.Errorf("got exit code %d and %.300q, want 0", code, stderr)
	}
}

func TestNoCommandPrintsAFilesEscapes(t *testing.T) {
	const odd = `a\u001b]0;title\u0007\u009b2J\u202eb` // in YAML and JSON alike
	component := func(name string) string {
		return fmt.Sprintf(`{name: "%s", kind: paged, layers: 4, heads: 8, head_bytes: 256, dtype: bf16}`, name)
	}
	model := func(id string, components ...string) string {
		return saved(t, "d.yaml", fmt.Sprintf("model: {id: \"%s\", components: [%s]}\npage_tokens: 64\n", id, strings.Join(components, ",")))
	}
	plain := model("m", component("k"))
	commands := [][]string{
		checkConfig(saved(t, "config.json", smallConfig+`,"sliding_window`+odd+`":4}`)),
		checkConfig(saved(t, "config.json", smallConfig+`,"torch_dtype":"`+odd+`","layer_types":["`+odd+`"]}`)),
	}
	for _, settings := range []string{`"` + odd + `": 1`, `cluster: "` + odd + `"`, `tls-ca: "` + odd + `"`, `engine-socket: "/` + odd + `"`} {
		path := saved(t, "s.yaml", settings)
		commands = append(commands, []string{"config", "check", path}, []string{"config", "print", path}, []string{"doctor", "--config", path})
	}
	for _, file := range []string{
		saved(t, "d.yaml", `"`+odd+`": 1`), model(odd, component("k")), model("m", component(odd)),
		model("m", component("k"), strings.Replace(component(odd), "}", ", optional: true}", 1)),
	} {
		for _, other := range []string{file, plain} {
			commands = append(commands, []string{"check", "--prefill", file, "--decode", other}, []string{"plan", "--prefill", file, "--decode", other, "--tokens", "3"})
		}
	}
	for _, command := range commands {
		for _, format := range [][]string{nil, {"-o", "json"}} {
			_, stdout, stderr := kvferry(slices.Concat(command, format)...)
			if strings.ContainsAny(stdout+stderr, "\x1b\x07\u009b\u202e") {
				t.Errorf("%q %q: got %q, want its escapes spelled out", command, format, stdout+stderr)
			}
			if format != nil && stdout != "" && !json.Valid([]byte(stdout)) {
				t.Errorf("%q: got %q, want JSON", command, stdout)
			}
		}
	}
}

func TestAShellGivesKeygensCommandsTheFolderAsItIs(t *testing.T) {
	for _, folder := range []string{"my keys", "it's", "$(false)`false`", "a;b&c*", "-keys", "~keys", "ключи"} {
		t.Chdir(t.TempDir())
		code, stdout, stderr := kvferry("keygen", "--node", "n", "--client", "c", "--", folder)
		if code != 0 {
			t.Fatalf("%s: got exit code %d and %s", folder, code, stderr)
		}
		paths := 0
		for line := range strings.Lines(stdout) {
			if !strings.HasPrefix(line, "  kvferry ") {
				continue
			}
			printed, err := exec.Command("sh", "-c", `kvferry() { printf '%s\n' "$@"; };`+line).Output()
			words := strings.Split(string(printed), "\n")
			for i, word := range words[1:] {
				takesPath := words[i] == "keygen" || strings.HasPrefix(words[i], "--tls-") || words[i] == "--gossip-key-file"
				if !takesPath {
					continue
				}
				paths++
				if _, missing := os.Stat(word); err != nil || missing != nil || strings.HasPrefix(word, "-") {
					t.Errorf("%s: got the word %q and %v from %s, want a path that exists", folder, word, err, line)
				}
			}
		}
		if paths != 8 {
			t.Errorf("%s: got %d paths in\n%s\nwant 8", folder, paths, stdout)
		}
	}
}

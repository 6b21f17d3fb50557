package servers

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"kvferry/internal/smallfile"
	"kvferry/kv"
)

// configBytesMost limits a config.json. The largest list each quantized tensor, in a few megabytes.
const configBytesMost = 64 << 20

// configValuesMost limits its values, because one of three bytes can take hundreds in memory. It allows ten for each of 100,000 tensors.
const configValuesMost = 1 << 20

// config is the part of a checkpoint's config.json that describes its language model.
type config map[string]any

// hubName matches a model's name on the hub, as opposed to a path or a variable.
var hubName = regexp.MustCompile(`^\w[\w.-]*/[\w.-]+$`).MatchString

// findConfig returns the config.json of a folder, or of a name in the hub's cache. It returns "" if there is none.
func findConfig(name, revision string) string {
	if rest, ok := strings.CutPrefix(name, "~/"); ok {
		name = filepath.Join(os.Getenv("HOME"), rest)
	}
	snapshot := func(repository string) string {
		revision := cmp.Or(revision, "main")
		commit, _ := smallfile.Read(filepath.Join(repository, "refs", revision)) // without that file, the revision is a commit
		return filepath.Join(repository, "snapshots", cmp.Or(strings.TrimSpace(string(commit)), revision))
	}
	folder := name
	if filepath.Base(name) == "config.json" {
		folder = filepath.Dir(name)
	}
	for _, folder := range []string{folder, snapshot(folder), snapshot(filepath.Join(hubCache(), "models--"+strings.ReplaceAll(name, "/", "--")))} {
		file := filepath.Join(folder, "config.json")
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() || errors.Is(err, fs.ErrPermission) && folder == name {
			return file
		}
	}
	return ""
}

// hubCache returns the folder in which huggingface_hub keeps models.
func hubCache() string {
	caches := cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache"))
	home := cmp.Or(os.Getenv("HF_HOME"), filepath.Join(caches, "huggingface"))
	return cmp.Or(os.Getenv("HF_HUB_CACHE"), os.Getenv("HUGGINGFACE_HUB_CACHE"), filepath.Join(home, "hub"))
}

// notJSON matches the numbers that Python writes and JSON lacks.
var notJSON = regexp.MustCompile(`([:,\[]\s*)(-?Infinity|NaN)\b`)

func readObject(file string) (config, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, configBytesMost+1))
	if err != nil {
		return nil, err
	}
	// Each value follows one of these. Those within strings count too, but real files have few.
	values := bytes.Count(text, []byte(",")) + bytes.Count(text, []byte("{")) + bytes.Count(text, []byte("["))
	switch {
	case len(text) > configBytesMost:
		return nil, fmt.Errorf("%s: got a larger file, want at most %d bytes", file, configBytesMost)
	case values > configValuesMost:
		return nil, fmt.Errorf("%s: got about %d values, want at most %d", file, values, configValuesMost)
	}
	var c config
	if err := json.Unmarshal([]byte(notJSON.ReplaceAllString(pasted.Replace(string(text)), "${1}null")), &c); err != nil || c == nil {
		return nil, fmt.Errorf("%s: got %v, want a JSON object in UTF-8", file, cmp.Or(err, errors.New("null")))
	}
	return c, nil
}

// modelOptFile is where ModelOpt describes a quantization, beside config.json. A config has its content under that key.
const modelOptFile = "hf_quant_config.json"

// configs holds the files that were read, by their paths. A large one takes a second.
type configs map[string]config

func (read configs) once(file string) (c config, err error) {
	if read[file] == nil {
		read[file], err = readConfig(file)
	}
	return read[file], err
}

func readConfig(file string) (config, error) {
	c, err := readObject(file)
	if err != nil {
		return nil, err
	}
	modelOpt, err := readObject(filepath.Join(filepath.Dir(file), modelOptFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	classes := fmt.Sprint(c["architectures"], " ", c["model_type"])
	// A model that also takes images or audio has its language model inside. Only a few keys of the whole apply to it.
	for _, key := range []string{"thinker_config", "text_config", "llm_config", "language_config"} {
		if inner, ok := c[key].(map[string]any); ok {
			for _, inherited := range []string{"dtype", "torch_dtype", "quantization_config", "is_encoder_decoder"} {
				if inner[inherited] == nil {
					inner[inherited] = c[inherited]
				}
			}
			c = inner
		}
	}
	c[modelOptFile], c[classesKey] = modelOpt["quantization"], fmt.Sprint(classes, " ", c["model_type"])
	return c, nil
}

// classesKey is where a config has the classes and types of the whole model and of its language model.
const classesKey = "all classes"

// hasClass reports whether a class or type of the model contains a word, which is in lower case and has no underscores.
func (c config) hasClass(word string) bool {
	classes, _ := c[classesKey].(string)
	return strings.Contains(strings.ToLower(strings.ReplaceAll(classes, "_", "")), word)
}

// size returns the first of the keys that is a whole number in range, or 0.
func (c config) size(keys ...string) int {
	for _, key := range keys {
		if n, ok := c[key].(float64); ok && n >= 1 && n <= 1<<30 && n == float64(int(n)) {
			return int(n)
		}
	}
	return 0
}

// ofOtherCache matches the keys by which configurations describe windows, state, indexers, or layers that differ from each other.
var ofOtherCache = regexp.MustCompile(`mamba|ssm|conv(_|$|\dd)|linear_|recurr|lru|rwkv|lightning|state_size|kda|gdn|hybrid|` +
	`index|dsa_config|layer_group_size|compress|sparse_att|sparse_config|window|swa|chunk_size$|local_att|global_head|per_layer|shared_(kv|layers)|kv_shar|use_cla|` +
	`cross_att|encoder_decoder|block_(config|type)|attn_(type|layer)|attention_(type|layer|pattern|interval)|layers?_(block_)?types?|loop|ut_steps`)

// unusual returns the keys which show that the cache is more than the keys and values, or the latents, of all tokens in all
// layers. The words in a key's list follow it.
func (c config) unusual() (words []string) {
	window := c.size("sliding_window")
	unused := c["use_sliding_window"] == false || window == 0 || window >= cmp.Or(c.size("max_position_embeddings"), window+1)
	for _, key := range slices.Sorted(maps.Keys(c)) {
		list, isList := c[key].([]any)
		switch value := c[key]; {
		case !ofOtherCache.MatchString(key), value == nil, value == false, value == 0.0:
		case isList && !slices.ContainsFunc(list, func(kind any) bool { return kind != "full_attention" }):
		case key == "attn_type_list" && !slices.ContainsFunc(list, func(kind any) bool { return kind != 1.0 }): // MiniMax's word for the same
		case unused && slices.Contains([]string{"sliding_window", "use_sliding_window", "max_window_layers", "sliding_window_pattern"}, key):
		case strings.HasPrefix(key, "mlp_") || strings.HasPrefix(key, "moe_") || strings.HasSuffix(key, "_token_index") || strings.Contains(key, "norm"):
		default:
			words = append(words, key)
			for _, entry := range list {
				if word, ok := entry.(string); ok {
					words = append(words, word)
				}
			}
		}
	}
	return words
}

// components returns the cache of a model with plain MHA or MLA. The error says why the model is another. The
// components are then those of its attention, if they are known.
func (c config) components() ([]kv.Component, error) {
	components, err := c.attention()
	if words := c.unusual(); len(words) > 0 {
		err = fmt.Errorf("it has %s, so its cache is more than plain MHA or MLA", words[0])
	}
	return components, err
}

func (c config) attention() ([]kv.Component, error) {
	layers, queries := c.size("num_hidden_layers", "n_layer", "n_layers", "num_layers"), c.size("num_attention_heads", "n_head", "n_heads")
	heads := cmp.Or(c.size("num_key_value_heads", "num_kv_heads", "n_head_kv", "multi_query_group_num", "num_attention_groups"), queries)
	if inner, ok := c["attn_config"].(map[string]any); ok {
		heads = cmp.Or(config(inner).size("kv_n_heads"), heads)
	}
	if c["multi_query"] == true && c["new_decoder_architecture"] != true {
		heads = 1
	}
	keys := cmp.Or(c.size("head_dim", "kv_channels"), c.size("hidden_size", "n_embd", "d_model")/max(1, queries))
	if layers == 0 || layers > maxCount || queries == 0 || keys == 0 {
		return nil, errors.New("it lacks num_hidden_layers, num_attention_heads or hidden_size")
	}
	part := func(name string, heads, elements int) kv.Component {
		all := make([]int, layers)
		for i := range all {
			all[i] = i
		}
		return kv.Component{Name: name, Kind: kv.Paged, Layers: all, Heads: heads, HeadBytes: uint64(elements) * kv.BF16.Bytes(), DType: kv.BF16}
	}
	if rank := c.size("kv_lora_rank"); rank > 0 {
		return []kv.Component{part("latent", 1, rank+c.size("qk_rope_head_dim"))}, nil
	}
	return []kv.Component{part("k", heads, keys), part("v", heads, cmp.Or(c.size("v_head_dim"), keys))}, nil
}

// shape summarizes what tells two models apart although their caches may be alike.
func (c config) shape() string {
	return fmt.Sprintf("%v with %d layers of width %d", c["model_type"],
		c.size("num_hidden_layers", "n_layer", "n_layers", "num_layers"), c.size("hidden_size", "n_embd", "d_model"))
}

// weightsType returns the type in which the model computes, or "" if the engine chooses one.
func (c config) weightsType() string {
	for _, key := range []string{"dtype", "torch_dtype"} {
		if name, _ := c[key].(string); name == "bfloat16" || name == "float16" {
			return plainType(name)
		}
	}
	return ""
}

// cacheQuantization returns how the checkpoint asks for its cache to be quantized, or "". Only ModelOpt gives that a name.
func (c config) cacheQuantization() (name string) {
	for _, key := range []string{"quantization_config", modelOptFile} {
		quantization, _ := c[key].(map[string]any)
		if algorithm, _ := quantization["kv_cache_quant_algo"].(string); algorithm != "" {
			return strings.ToUpper(algorithm)
		}
		if quantization["kv_cache_scheme"] != nil {
			name = "a scheme"
		}
	}
	return name
}

package kvfile

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"kvferry/kv"
)

// draft is a deployment that is being parsed. Its extra fields hold settings that draft.finish applies
// to the deployment.
type draft struct {
	kv.Deployment
	dtype    kv.DType // 0 keeps the model's type
	dcp      int      // size of decode context parallelism; 0 if not given
	hasSplit bool     // cp_split was given
	engine   string   // one of engineNames; empty if not given
}

func newDraft(m kv.Model) *draft {
	return &draft{Deployment: kv.Deployment{Model: m, TP: 1, PP: 1, DP: 1}}
}

// parallelFields returns the fields that a file nests under "parallel".
func (d *draft) parallelFields() []field {
	return []field{
		count("tp", &d.TP), count("pp", &d.PP), count("dp", &d.DP), count("cp", &d.CP), count("dcp", &d.dcp),
		scalar("cp_split", &d.Split, func(s string) (kv.Split, error) {
			d.hasSplit = true
			return kv.ParseSplit(s)
		}),
		scalar("dp_attention", &d.DPAttention, parseBool),
	}
}

// commonFields returns the top-level fields that are the same in both notations.
func (d *draft) commonFields() []field {
	return []field{scalar("layout", &d.Layout, kv.ParseLayout), scalar("engine", &d.engine, parseEngine), count("page_align", &d.PageAlign)}
}

// finish applies the defaults and checks the deployment as a whole. Each error starts with prefix.
func (d *draft) finish(prefix string) (_ *kv.Deployment, err error) {
	if d.dtype != 0 {
		if d.Model, err = d.Model.CachedIn(d.dtype); err != nil {
			return nil, fmt.Errorf("%sdtype: %w", prefix, err)
		}
	}
	if d.PageTokens == 0 {
		d.PageTokens, d.Assumed = d.Model.DefaultPage(), append(d.Assumed, "page")
	}
	if d.Layout == "" {
		d.Layout, d.Assumed = kv.NHD, append(d.Assumed, "layout")
	}
	if err := d.convertSizes(); err != nil {
		return nil, fmt.Errorf("%sparallel: %w", prefix, err)
	}
	var errs []error
	for _, r := range d.Malformed() {
		errs = append(errs, fmt.Errorf("%s%s: %w", prefix, r.Field, r))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return &d.Deployment, nil
}

// field describes how to parse one field. If read is not nil, it is used in place of set.
type field struct {
	name string
	set  func(value string) error        // parses a single value
	read func(n *yaml.Node, path string) // parses any YAML node
}

// scalar returns a field that stores its parsed value in *to.
func scalar[T any](name string, to *T, parse func(string) (T, error)) field {
	return field{name: name, set: func(value string) (err error) {
		*to, err = parse(value)
		return err
	}}
}

func count[T int | uint32 | uint64](name string, to *T) field { return scalar(name, to, parseCount[T]) }

func fieldNames(fields []field) string {
	names := make([]string, len(fields))
	for i, f := range fields {
		names[i] = f.name
	}
	return strings.Join(names, ", ")
}

// parseCount parses a positive whole number. It accepts a zero fraction, as in 16.0.
func parseCount[T int | uint32 | uint64](s string) (T, error) {
	digits, fraction, hasPoint := strings.Cut(strings.TrimSpace(s), ".")
	n, err := strconv.Atoi(digits)
	if err != nil || hasPoint && (fraction == "" || strings.Trim(fraction, "0") != "") {
		return 0, fmt.Errorf("is %q, want a whole number", s)
	}
	if n < 1 || n > maxCount {
		return 0, fmt.Errorf("is %d, want 1 to %d", n, maxCount)
	}
	return T(n), nil
}

// parseCacheType parses a cache dtype. It returns 0 for "auto", which keeps the model's type.
func parseCacheType(s string) (kv.DType, error) {
	if s == "" || strings.EqualFold(s, "auto") {
		return 0, nil
	}
	return kv.ParseDType(s)
}

// parseStages parses the layer counts of the pipeline stages, such as 15,17.
func parseStages(s string) ([]int, error) {
	if n := strings.Count(s, ",") + 1; n > maxLayers {
		return nil, fmt.Errorf("has %d entries, want at most %d", n, maxLayers)
	}
	var out []int
	for layers := range strings.SplitSeq(s, ",") {
		n, err := parseCount[int](layers)
		if err != nil {
			return nil, err
		}
		out = append(out, n)
	}
	return out, nil
}

// parseBool parses true or false, including YAML spellings such as yes and off.
func parseBool(s string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "true", "yes", "on", "t", "1":
		return true, nil
	case "false", "no", "off", "f", "0":
		return false, nil
	}
	return false, fmt.Errorf("is %q, want true or false", s)
}

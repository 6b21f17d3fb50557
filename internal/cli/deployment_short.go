package cli

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"kvferry/kv"
)

// unfinished is a deployment that is being read, from a file or from the short form.
type unfinished struct {
	kv.Deployment
	dtype  kv.DType // 0: the model's
	dcp    int      // 0: not given
	split  bool     // cp_split was given
	engine engineWay
}

// parseShort reads the short form tp=2,pp=2,dp=1,page=16,layout=nhd,pp_layers=15,17
// of a deployment of a model that is known by name.
func parseShort(where, text, model string) (*kv.Deployment, error) {
	d := &unfinished{Deployment: kv.Deployment{TP: 1, PP: 1, DP: 1}}
	var errs []error
	if model == "" {
		errs = append(errs, fmt.Errorf("%s: the short form %q needs --model: kvferry models lists those that are known", where, text))
	} else if m, err := knownModel(model); err != nil {
		errs = append(errs, fmt.Errorf("--model: %w", err))
	} else {
		d.Model = m
	}
	for _, f := range shortFields(text) {
		if len(errs) == maxFaults {
			break
		}
		if f.err == nil {
			f.err = d.set(f.name, f.value)
		}
		if f.err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", where, f.err))
		}
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	if err := errors.Join(d.fill(), d.engine.count(&d.Deployment, d.dcp, d.split)); err != nil {
		return nil, fmt.Errorf("%s: %w", where, err)
	}
	return sound(where, &d.Deployment)
}

// shortField is one field of the short form, or what is wrong with it.
type shortField struct {
	name, value string
	err         error
}

// shortFields cuts the short form into its fields.
func shortFields(text string) []shortField {
	var out []shortField
	seen := make(map[string]bool)
	for part := range strings.SplitSeq(text, ",") {
		name, value, found := strings.Cut(strings.TrimSpace(part), "=")
		last := len(out) - 1
		switch {
		case !found && last >= 0 && out[last].err == nil && (out[last].name == "pp_layers" || out[last].name == "layout"):
			out[last].value += "," + name // the list, or the order, goes on
			continue
		case !found:
			out = append(out, shortField{err: fmt.Errorf("%q is no field with a value, want such as tp=2", name)})
			continue
		}
		f := shortField{name: name, value: value}
		if seen[name] {
			f.err = fmt.Errorf("%s is there twice", name)
		}
		seen[name] = true
		out = append(out, f)
	}
	return out
}

// set sets one field of the short form.
func (d *unfinished) set(name, value string) error {
	var err error
	count := func(to *int) { *to, err = parseCount(value) }
	switch name {
	case "tp":
		count(&d.TP)
	case "pp":
		count(&d.PP)
	case "dp":
		count(&d.DP)
	case "page":
		var n int
		count(&n)
		d.PageTokens = uint32(n)
	case "page_align":
		var n int
		count(&n)
		d.PageAlign = uint64(n)
	case "layout":
		d.Layout, err = kv.ParseLayout(value)
	case "cp":
		count(&d.CP)
	case "cp_split":
		d.split = true
		d.Split, err = kv.ParseSplit(value)
	case "dcp":
		count(&d.dcp)
	case "dp_attention":
		d.DPAttention, err = parseFlag(value)
	case "pp_layers":
		d.PPLayers, err = parseStages(value)
	case "dtype":
		d.dtype, err = parseCacheType(value)
	case "engine":
		d.engine, err = parseEngine(value)
	default:
		return fmt.Errorf("%s: no such field, want tp, pp, dp, dp_attention, cp, cp_split, dcp, engine, dtype, page, page_align, layout or pp_layers", name)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// fill gives the model its cache type, and what was left out its default.
func (d *unfinished) fill() error {
	if d.dtype != 0 {
		m, err := d.Model.CachedIn(d.dtype)
		if err != nil {
			return fmt.Errorf("dtype: %w", err)
		}
		d.Model = m
	}
	if d.PageTokens == 0 {
		d.PageTokens, d.Assumed = d.Model.DefaultPage(), append(d.Assumed, "page")
	}
	if d.Layout == "" {
		d.Layout, d.Assumed = kv.NHD, append(d.Assumed, "layout")
	}
	return nil
}

// notGiven names in brackets what a deployment leaves to its default, "" for nothing.
func notGiven(d *kv.Deployment) string {
	switch len(d.Assumed) {
	case 0:
		return ""
	case 1:
		return " (" + d.Assumed[0] + " was not given)"
	}
	return " (" + strings.Join(d.Assumed, " and ") + " were not given)"
}

// parseCacheType reads the type of a cache as engines name it. 0 is the model's own: auto.
func parseCacheType(s string) (kv.DType, error) {
	if s == "" || strings.EqualFold(s, "auto") {
		return 0, nil
	}
	return kv.ParseDType(s)
}

// parseStages reads the layers of each stage, such as 15,17.
func parseStages(s string) ([]int, error) {
	if n := strings.Count(s, ",") + 1; n > maxLayer+1 {
		return nil, fmt.Errorf("has %d entries, want at most %d", n, maxLayer+1)
	}
	var out []int
	for layers := range strings.SplitSeq(s, ",") {
		n, err := parseCount(layers)
		if err != nil {
			return nil, err
		}
		out = append(out, n)
	}
	return out, nil
}

// parseFlag reads true or false, also by the names that YAML has had for them.
func parseFlag(s string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "true", "yes", "on", "t", "1":
		return true, nil
	case "false", "no", "off", "f", "0":
		return false, nil
	}
	return false, fmt.Errorf("is %q, want true or false", s)
}

// parseCount reads a number of something of which there is at least one, also as 16.0.
func parseCount(s string) (int, error) {
	n, err := strconv.Atoi(whole(s))
	if err != nil {
		return 0, fmt.Errorf("is %q, want a whole number", s)
	}
	if n < 1 || n > maxCount {
		return 0, fmt.Errorf("is %d, want 1 to %d", n, maxCount)
	}
	return n, nil
}

// maxCount is more than anything that is counted in a deployment.
const maxCount = 1<<31 - 1

// Package servers judges a prefill and a decode server of vLLM or SGLang by their command lines.
//
// The table of each engine repeats what its plug-in in python/kvferry refuses, and what two plug-ins compare.
// tests/engines/recipes.py holds the tables against the plug-ins.
package servers

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"kvferry/kv"
)

// engine holds all that is known of one engine.
type engine struct {
	name     string
	flags    []flag
	foreign  string        // flags that only the other engine has, separated by spaces
	settle   func(*server) // derives the server's fields from its flags
	refusals []refusal
	facts    []fact
	doubts   []doubt
}

var engines = []*engine{&sglang, &vllm}

// refusal is a setting with which a server does not start.
type refusal struct {
	flag    string
	applies func(*server) bool // nil: the flag is on
	want    string
}

func (r refusal) field() string { return spelled(r.flag) }

// fact is something that must be equal on both sides. It is "" where it does not apply.
type fact struct {
	name string
	of   func(*server) string
}

// doubt is a warning about two servers that work together.
type doubt struct {
	field   string
	applies func(prefill, decode *server) bool
	text    string
}

// server is one side.
type server struct {
	values
	traits
	checkpoint
	side    kv.Side
	gpu     family
	skipped []string // see parse

	tp, pp, dp int    // tp counts the ranks of one stage of one dp rank
	cp, dcp    int    // ranks within tp that hold copies of the tokens, and that divide them
	page       int    // in tokens
	format     string // of keys, values and latents
	draft      string // the method of speculation, if it has a cache
}

// Command is how one server is started.
type Command struct {
	Flags string // with or without the program
	GPU   string // "": the other side's, or DefaultGPU
}

// Side is what a command amounts to.
type Side struct {
	*kv.Deployment        // its sizes are the server's; its layout and element types are not
	Cache          string // the type of the cache and the card, for display
}

// Verdict says whether two servers work together: they do if it has no Reasons.
type Verdict struct {
	Prefill, Decode Side
	Fit             *kv.Fit // nil if the two have different models, or one whose cache is unknown
	Reasons         []kv.Reason
	Warnings        []kv.Reason
	Unchecked       []string // what could not be read, and so may still keep the servers apart
}

// Judge reads the commands of both sides. If model is "", they must name it. An error means bad input, and
// names the flag of kvferry check.
func Judge(engineName, model string, prefill, decode Command) (*Verdict, error) {
	at := slices.IndexFunc(engines, func(e *engine) bool { return strings.EqualFold(e.name, engineName) })
	if at < 0 {
		return nil, fmt.Errorf("--engine is %q, want sglang or vllm", engineName)
	}
	e := engines[at]
	p, errP := e.read(kv.Prefill, prefill, decode.GPU)
	d, errD := e.read(kv.Decode, decode, prefill.GPU)
	if err := errors.Join(errP, errD); err != nil {
		return nil, err
	}
	v := &Verdict{}
	if err := v.findModels(model, p, d); err != nil {
		return nil, err
	}
	for _, s := range []*server{p, d} {
		s.values["launcher"] = cmp.Or(s.values["launcher"], p.values["launcher"], d.values["launcher"]) // a side may be only flags
		e.settle(s)
		if len(s.skipped) > 0 {
			v.Unchecked = append(v.Unchecked, fmt.Sprintf("what these stand for in %v's command: %s", s.side, strings.Join(s.skipped, ", ")))
		}
	}
	v.Prefill, v.Decode = p.deployed(), d.deployed()
	if formats := []string{p.format, d.format}; slices.Contains(formats, enginesChoice) && slices.ContainsFunc(formats, isUnquantized) {
		v.Unchecked = append(v.Unchecked, "whether the engine chooses the type of the cache that only one side names")
		p.format = d.format
	}
	switch {
	case len(v.Reasons) > 0: // two models
		return v, nil
	case p.unknown != "":
		v.judgeFlags(e, p, d)
	default:
		v.Fit = kv.MatchDeployments(v.Prefill.Deployment, v.Decode.Deployment, 1, 1)
		v.Reasons = slices.Concat(e.refuse(p), e.refuse(d), e.compare(p, d), v.Fit.Reasons())
	}
	if len(v.Reasons) == 0 && p.draft == "" && d.draft != "" {
		v.Warnings = append(v.Warnings, kv.Reason{Field: "draft", Decode: d.draft,
			Text: "only decode has a draft model, so the draft gets no cache for the prompt, and fewer of its tokens may be accepted"})
	}
	for _, w := range e.doubts {
		if len(v.Reasons) == 0 && w.applies(p, d) {
			v.Warnings = append(v.Warnings, kv.Reason{Field: w.field, Text: w.text})
		}
	}
	return v, nil
}

func (e *engine) read(side kv.Side, c Command, otherGPU string) (*server, error) {
	s := &server{side: side}
	var errFlags, errGPU error
	if s.values, s.skipped, errFlags = e.parse(c.Flags); errFlags != nil { // one line for each bad value
		where := "--" + side.String() + "-flags: "
		errFlags = errors.New(where + strings.ReplaceAll(errFlags.Error(), "\n", "\n"+where))
	}
	if s.gpu, errGPU = familyOf(cmp.Or(c.GPU, otherGPU, DefaultGPU)); errGPU != nil && c.GPU != "" {
		return nil, errors.Join(errFlags, fmt.Errorf("--%v-gpu %w", side, errGPU))
	}
	return s, errFlags
}

// refuse returns why a server does not start.
func (e *engine) refuse(s *server) (reasons []kv.Reason) {
	for _, r := range e.refusals {
		if r.applies == nil && !s.on(r.flag) || r.applies != nil && !r.applies(s) {
			continue
		}
		got := cmp.Or(s.summary(r.flag), "not set")
		reason := kv.Reason{Field: r.field(), Prefill: got, Text: fmt.Sprintf("%v: %s is %s, want %s", s.side, r.field(), got, r.want)}
		if s.side == kv.Decode {
			reason.Prefill, reason.Decode = "", got
		}
		reasons = append(reasons, reason)
	}
	return reasons
}

// compare returns why two servers do not pair.
func (e *engine) compare(p, d *server) (reasons []kv.Reason) {
	for _, f := range slices.Concat(identity, e.facts) {
		if ours, theirs := f.of(p), f.of(d); ours != theirs && ours != "" && theirs != "" {
			reasons = append(reasons, kv.Reason{Field: f.name, Prefill: ours, Decode: theirs,
				Text: fmt.Sprintf("both sides must agree in %s: prefill has %s, decode %s", f.name, ours, theirs)})
		}
	}
	return reasons
}

// ofCache matches the keys of a model's configuration that change its cache.
var ofCache = regexp.MustCompile(`rope|layer|head|window|lora-rank|chunk-size`)

// identity holds the facts of both engines; see python/kvferry/plugin/identity.py.
var identity = []fact{
	{"the model's name (--served-model-name)", (*server).servedName},
	{"--revision", func(s *server) string { return cmp.Or(s.values["revision"], "none") }},
	{"the override of the model's configuration", func(s *server) string { return cmp.Or(s.under("overrides", ofCache), "none") }},
	{"the cache's type (--kv-cache-dtype)", func(s *server) string { return s.format }},
}

func (s *server) servedName() string {
	checkpoint := s.values["model"]
	if served, _, _ := strings.Cut(s.values["served-model-name"], " "); served != "" && served != checkpoint {
		return served
	}
	return baseName(checkpoint)
}

// declaresCache matches the names of checkpoints that often ask for an 8-bit cache.
var declaresCache = regexp.MustCompile(`(?i)[-_ ](nv)?fp4|[-_]kv\b`)

// cacheType returns the type of the cache that the engines choose for most models.
func (s *server) cacheType() string {
	switch given := cmp.Or(s.values["kv-cache-dtype"], "auto"); {
	case given == "auto" && (declaresCache.MatchString(s.values["checkpoint"]) || s.config.declaresCache()):
		return "the checkpoint's choice (perhaps " + s.gpu.fp8() + ")"
	case given == "auto":
		return s.weightsType()
	case given == "fp8" || given == "fp8_e4m3":
		return s.gpu.fp8()
	default:
		return plainType(given)
	}
}

// enginesChoice stands for a type that neither the flags nor the checkpoint name.
const enginesChoice = "the engine's choice"

func isUnquantized(format string) bool {
	t, err := kv.ParseDType(format)
	return err == nil && t.Bytes() >= 2
}

// weightsType returns the type in which the model computes. All built-in models have bf16.
func (s *server) weightsType() string {
	return plainType(s.given("dtype", cmp.Or(s.config.weightsType(), only(s.builtIn, "bf16"), enginesChoice)))
}

// given returns a flag's value, or another if it is auto or not set.
func (v values) given(name, otherwise string) string {
	if v[name] == "auto" {
		return otherwise
	}
	return cmp.Or(v[name], otherwise)
}

// plainType returns one name for each element type.
func plainType(name string) string {
	if t, err := kv.ParseDType(name); err == nil {
		return t.String()
	}
	return name
}

// only returns a fact's value if it applies.
func only(applies bool, value any) string {
	if !applies {
		return ""
	}
	return fmt.Sprint(value)
}

// deployed returns the server's sizes as package kv counts them.
func (s *server) deployed() Side {
	d := &kv.Deployment{Model: s.model, PP: s.pp, DP: s.dp, CP: s.cp * s.dcp, Layout: kv.NHD, PageTokens: uint32(s.page)}
	d.TP = max(1, s.tp/d.CP)
	if s.dcp > 1 {
		d.Split, d.StateOverCP = kv.Interleaved, true
	}
	d.Model.Components = slices.DeleteFunc(slices.Clone(s.model.Components), func(c kv.Component) bool { return c.Optional })
	for _, c := range d.Model.Components {
		if q := max(1, c.RowTokens); c.Kind == kv.Paged && d.PageTokens%q != 0 { // the engine has refused it, or raises it
			d.PageTokens = s.model.DefaultPage()
		}
	}
	cache := fmt.Sprintf("cache in %s on %s", s.format, s.gpu)
	if s.draft != "" {
		cache += ", draft " + s.draft
	}
	return Side{d, cache}
}

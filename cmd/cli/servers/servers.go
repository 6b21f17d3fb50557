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

	"kvferry/internal/modelname"
	"kvferry/kv"
)

// engine holds all that is known of one engine.
type engine struct {
	name      string
	flags     []flag
	foreign   string        // flags that only the other engine has, separated by spaces
	settle    func(*server) // derives the server's fields from its flags
	refusals  []refusal
	variables []variable
	facts     []fact
	doubts    []doubt
	questions []question

	judgeMore func(prefill, decode *server) (reasons []kv.Reason, open []string) // what no fact of one side can say; may be nil

	backend     func(*server) string // that moves the cache: own, another, or "" if the command names none
	backendFlag string

	instancePerDP bool // each data-parallel rank attaches as an instance of its own
}

// own is the name of KVFerry as a backend.
const own = "kvferry"

var engines = []*engine{&sglang, &vllm}

// refusal is a setting with which a server does not start.
type refusal struct {
	flag    string
	applies func(*server) bool // nil: the flag is on
	want    string
}

func (r refusal) field() string { return spelled(r.flag) }

// fact is something that must be equal on both sides. It is "" where it does not apply, and may be a guess.
type fact struct {
	name string
	of   func(*server) string
}

// gpuType begins the names of the facts about the GPU. A fact's name is also a reason's field in JSON, which programs match.
const gpuType = "the kind of card"

// demand returns the words that follow "both sides must".
func (f fact) demand() string {
	if purpose, isGPU := strings.CutPrefix(f.name, gpuType); isGPU {
		return "have the same GPU type" + purpose
	}
	return "agree in " + f.name
}

// doubt is a warning about two servers that work together.
type doubt struct {
	field   string
	applies func(prefill, decode *server) bool
	text    string
}

// question is something that may keep two servers apart, and that their commands do not answer.
type question struct {
	applies func(prefill, decode *server) bool
	text    string
}

// onEither turns a test of one server into a test of two.
func onEither(applies func(*server) bool) func(prefill, decode *server) bool {
	return func(p, d *server) bool { return applies(p) || applies(d) }
}

// server is one side.
type server struct {
	values
	traits
	checkpoint
	side    kv.Side
	gpu     family
	node    *node    // nil if the command does not show its settings
	skipped []string // see parse
	unseen  []string // variables of the node that only its host can check
	whole   bool     // the command names its program, and no script or expansion may add flags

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
	Unswitched      bool     // neither command names KVFerry
	Unfound         error    // the model is neither built in nor here, so only the flags were judged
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
		if dropped := s.values[droppedFlags]; dropped != "" {
			v.Unchecked = append(v.Unchecked, fmt.Sprintf("the flags after a | in %v's command", s.side))
			v.Warnings = append(v.Warnings, kv.Reason{Field: fmt.Sprintf("--%v-flags", s.side), Text: fmt.Sprintf(
				"%v: a | ends the command, so these flags were not read: %s. Put the | in quotes, or render the template first", s.side, dropped)})
		}
		if len(s.unseen) > 0 {
			v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether %v's host has what these name: %s", s.side, strings.Join(s.unseen, ", ")))
		}
	}
	v.Prefill, v.Decode = p.deployed(), d.deployed()
	v.Unswitched = e.backend(p) != own && e.backend(d) != own
	switch {
	case len(v.Reasons) > 0: // two models
		return v, nil
	case p.unknown != "":
		v.judgeFlags(e, p, d)
	default:
		v.Fit = e.match(*v.Prefill.Deployment, *v.Decode.Deployment)
		reasons, open := e.judge(p, d)
		v.Reasons, v.Unchecked = append(reasons, v.Fit.Reasons()...), append(v.Unchecked, open...)
	}
	v.Unchecked = append(v.Unchecked, uncheckedTraits(p, d)...)
	if len(v.Reasons) == 0 && p.draft == "" && d.draft != "" {
		v.Warnings = append(v.Warnings, kv.Reason{Field: "draft", Decode: d.draft,
			Text: "only decode has a draft model, so the draft gets no cache for the prompt, and fewer of its tokens may be accepted"})
	}
	for _, w := range slices.Concat(e.doubts, []doubt{containersApart, linkUnused}) {
		if len(v.Reasons) == 0 && w.applies(p, d) {
			v.Warnings = append(v.Warnings, kv.Reason{Field: w.field, Text: w.text})
		}
	}
	return v, nil
}

func (e *engine) read(side kv.Side, c Command, otherGPU string) (*server, error) {
	s := &server{side: side}
	var errFlags, errGPU error
	s.values, s.skipped, errFlags = e.parse(c.Flags)
	if errFlags == nil {
		errFlags = errors.Join(s.readNode(), e.checkVariables(s.values))
	}
	s.whole = s.values["launcher"] != "" && !s.on(moreFlags) && !s.on(maybeFlags)
	if errFlags != nil { // one line for each bad value
		where := "--" + side.String() + "-flags: "
		errFlags = errors.New(where + strings.ReplaceAll(errFlags.Error(), "\n", "\n"+where))
	}
	s.gpu, errGPU = familyOf(cmp.Or(c.GPU, otherGPU, DefaultGPU))
	if errGPU != nil && c.GPU != "" {
		return nil, errors.Join(errFlags, fmt.Errorf("--%v-gpu %w", side, errGPU))
	}
	return s, errFlags
}

// refusedBy returns why a server does not start.
func (s *server) refusedBy(refusals []refusal) (reasons []kv.Reason) {
	for _, r := range refusals {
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

// judge returns why two servers do not start or do not pair, and what it could only guess.
func (e *engine) judge(p, d *server) (reasons []kv.Reason, open []string) {
	reasons, open = slices.Concat(p.refusedBy(e.refusals), d.refusedBy(e.refusals)), e.unknownTypes(p, d)
	facts := slices.Concat([]fact{{e.backendFlag, e.switched(p, d)}, nameFact(p, d)}, identity, e.facts)
	if p.node != nil && d.node != nil {
		reasons, facts = append(reasons, misfits(p.node, d.node, d.on("enable-hisparse"))...), append(facts, ofNodes...)
	} else {
		open = append(open, "whether the settings of the two nodes fit: the commands do not show them all")
	}
	for _, f := range facts {
		ours, theirs := f.of(p), f.of(d)
		text := fmt.Sprintf("%s: prefill has %s, decode %s", f.demand(), ours, theirs)
		switch {
		case ours == theirs || ours == "" || theirs == "":
		case mayBeEqual(ours, theirs), p.hidesAny(f.name), d.hidesAny(f.name):
			open = append(open, "whether both sides "+text)
		default:
			reasons = append(reasons, kv.Reason{Field: f.name, Prefill: ours, Decode: theirs, Text: "both sides must " + text})
		}
	}
	for _, q := range e.questions {
		if q.applies(p, d) {
			open = append(open, q.text)
		}
	}
	if e.judgeMore != nil {
		moreReasons, moreOpen := e.judgeMore(p, d)
		reasons, open = append(reasons, moreReasons...), append(open, moreOpen...)
	}
	return reasons, open
}

// switched returns the backend as a fact. It applies only once a side has KVFerry, because people check before they switch.
func (e *engine) switched(p, d *server) func(*server) string {
	return func(s *server) string {
		unnamed := "none"
		if s.on(moreFlags) {
			unnamed = guess(own, "another")
		}
		return only(e.backend(p) == own || e.backend(d) == own, cmp.Or(e.backend(s), unnamed))
	}
}

// unknownTypes lists the types that are only compared by their names.
func (e *engine) unknownTypes(p, d *server) (open []string) {
	for _, f := range e.flags {
		for _, name := range slices.Compact([]string{p.given(f.name(), ""), d.given(f.name(), "")}) {
			if _, err := kv.ParseDType(name); f.kind == dtype && name != "" && name != "fp8" && err != nil {
				open = append(open, fmt.Sprintf("whether the engine knows %s %s", spelled(f.name()), name))
			}
		}
	}
	return open
}

// A guess is the value of a fact that lists what it may be.
const guessed, guessedOr = "perhaps ", " or "

func guess(values ...string) string { return guessed + strings.Join(values, guessedOr) }

func isGuess(value string) bool { return strings.HasPrefix(value, guessed) }

func possible(value string) []string {
	if list, ok := strings.CutPrefix(value, guessed); ok {
		return strings.Split(list, guessedOr)
	}
	return []string{value}
}

// mayBeEqual reports whether two different texts may stand for one value.
func mayBeEqual(a, b string) bool {
	return expansion.MatchString(a+" "+b) || slices.ContainsFunc(possible(a), func(value string) bool { return slices.Contains(possible(b), value) })
}

// ofCache matches the keys of a model's configuration that change its cache.
var ofCache = regexp.MustCompile(`rope|layer|head|window|lora-rank|chunk-size`)

// identity holds the facts of both engines; see python/kvferry/plugin/identity.py.
var identity = []fact{
	{"KVFERRY_WEIGHTS", func(s *server) string {
		return cmp.Or(strings.TrimSpace(s.values["$KVFERRY_WEIGHTS"]), only(!s.on(moreVariables), "none"))
	}},
	{trustRouter.name, func(s *server) string {
		return cmp.Or(s.values["$"+trustRouter.name], only(!s.on(moreVariables), "0"))
	}},
	{"--revision", func(s *server) string { return modelname.Revision(s.values["revision"]) }},
	{"the override of the model's configuration", func(s *server) string { return cmp.Or(s.under("overrides", ofCache), "none") }},
	{"the cache's type (--kv-cache-dtype)", func(s *server) string { return s.format }},
}

// nameFact returns the model's name as a fact. It applies only if the two names do not mean one model.
func nameFact(p, d *server) fact {
	differ := !modelname.Same(p.servedName(), d.servedName())
	return fact{"the model's name (--served-model-name)", func(s *server) string { return only(differ, s.servedName()) }}
}

// servedName returns the name that a server's plug-in announces.
func (s *server) servedName() string {
	if served, _, _ := strings.Cut(s.values["served-model-name"], " "); served != "" && served != s.values["model"] {
		return served
	}
	return baseName(s.values["model"])
}

// quantized matches the names of checkpoints that may ask for a quantized cache.
var quantized = regexp.MustCompile(`(?i)[-_ ]((nv)?fp[48]|kv\b)`)

// cacheType returns the type of the cache that the engines choose for most models.
func (s *server) cacheType() string {
	given, asked := s.given("kv-cache-dtype", ""), s.config.cacheQuantization()
	switch {
	case given == "fp8" || given == "fp8_e4m3" || given == "" && asked == "FP8":
		return s.gpu.fp8()
	case given != "":
		return plainType(given)
	case asked != "" || s.config == nil && (!s.builtIn || quantized.MatchString(s.values["checkpoint"])):
		return guess(append(possible(s.weightsType()), s.gpu.fp8(), "nvfp4")...)
	}
	return s.weightsType()
}

// weightsType returns the type in which the model computes. All built-in models have bf16.
func (s *server) weightsType() string {
	enginesChoice := guess(kv.BF16.String(), kv.F16.String(), kv.F32.String())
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

// match returns the Fit that the nodes of two servers compute.
func (e *engine) match(prefill, decode kv.Deployment) *kv.Fit {
	fit := kv.MatchDeployments(&prefill, &decode, 1, 1)
	if fit.Compatible() && e.instancePerDP {
		prefill.DP, decode.DP = 1, 1
		fit = kv.MatchDeployments(&prefill, &decode, 1, 1)
	}
	return fit.ByPosition()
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
	cache := fmt.Sprintf("cache in %s on %s", strings.TrimPrefix(s.format, guessed), s.gpu)
	if s.draft != "" {
		cache += ", draft " + s.draft
	}
	return Side{d, cache}
}

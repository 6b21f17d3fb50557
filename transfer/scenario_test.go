package transfer

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected output of the scenario files")

// TestScenarios runs testdata/*.txt. Each file starts with # lines that state its rule.
// Each following block has commands, a ---- line and the expected trace.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scenario files", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { playFile(t, file, *rewrite) })
	}
}

// playFile runs a scenario file and returns its harness.
func playFile(t *testing.T, file string, rewrite bool) *harness {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	p := &player{t: t}
	for _, block := range strings.Split(strings.TrimSpace(string(text)), "\n\n") {
		if strings.HasPrefix(block, "#") {
			out.WriteString(block + "\n\n")
			continue
		}
		commands, want, _ := strings.Cut(block+"\n", "----\n")
		for line := range strings.Lines(commands) {
			p.play(strings.Fields(strings.TrimSpace(line)))
		}
		got := p.output()
		if !rewrite && got != want {
			t.Fatalf("%s\ngot:\n%s\nwant:\n%s", commands, got, want)
		}
		out.WriteString(commands + "----\n" + got + "\n")
	}
	if rewrite {
		if err := os.WriteFile(file, []byte(strings.TrimSpace(out.String())+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return p.w
}

// player carries out the commands of a scenario.
type player struct {
	t *testing.T
	w *harness
}

// output returns and clears the trace.
func (p *player) output() string {
	var b strings.Builder
	for _, line := range p.w.trace {
		b.WriteString(line + "\n")
	}
	p.w.trace = nil
	return b.String()
}

func (p *player) play(args []string) {
	if len(args) == 0 {
		return
	}
	if p.w == nil && args[0] != "setup" {
		p.w = newHarness(p.t, setting{prefillTP: 1, prefillPP: 1, decodeTP: 1, decodePP: 1, length: 8})
	}
	switch args[0] {
	case "setup":
		p.harness(args[1:])
		return
	case "forge":
		p.forge(args[1])
	case "deliver", "drop", "dup", "only":
		p.network(args[0], args[1:])
	case "land", "lose", "refuse", "unpost", "haunt", "arrive":
		p.transport(args[0], args[1:])
	case "fence", "down", "renew", "suspect", "trust", "others", "ring", "silent", "unscattered", "stick", "unstick", "close":
		p.link(args[0], args[1:])
	case "tick":
		p.w.tick(p.duration(args[1]))
	case "messages":
		p.w.log("%d messages", p.w.messages)
	case "net":
		for _, m := range p.w.net {
			p.w.log("on the way: m%d %s>%s %s", m.n, m.from.name, m.to.name, describeBody(m.body))
		}
	case "end":
		p.w.checkEnd()
		p.w.log("all has ended")
	default:
		p.engine(args)
	}
	p.w.settle()
}

func (p *player) duration(s string) time.Duration {
	d, err := time.ParseDuration(s)
	if err != nil {
		p.t.Fatal(err)
	}
	return d
}

func (p *player) number(s string) uint64 {
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		p.t.Fatal(err)
	}
	return n
}

// harness handles the command "setup", which starts a new room. Its arguments are
// prefill=TPxPP, decode=TPxPP, length=N, prefix=N, prefix.d1=N, limits by name, and
// flags.
func (p *player) harness(args []string) {
	s := setting{prefillTP: 1, prefillPP: 1, decodeTP: 1, decodePP: 1, length: 8, prefix: map[string]uint64{}}
	for _, arg := range args {
		key, value, _ := strings.Cut(arg, "=")
		switch {
		case key == "prefill":
			fmt.Sscanf(value, "%dx%d", &s.prefillTP, &s.prefillPP)
		case key == "decode":
			fmt.Sscanf(value, "%dx%d", &s.decodeTP, &s.decodePP)
		case key == "length":
			s.length = p.number(value)
		case strings.HasPrefix(key, "prefix"):
			s.prefix[strings.TrimPrefix(strings.TrimPrefix(key, "prefix"), ".")] = p.number(value)
		case key == "grantruns":
			s.limits.GrantRuns = int(p.number(value))
		case key == "window":
			s.limits.Window = int(p.number(value))
		case key == "writebytes":
			s.limits.WriteBytes = p.number(value)
		case key == "chunks":
			s.limits.Chunks = int(p.number(value))
		case key == "local":
			s.limits.Local = p.duration(value)
		case key == "resendmost":
			s.limits.ResendMost = p.duration(value)
		case key == "verbs":
			s.verbs = true
		case key == "unpaired":
			s.held = true
		case key == "badmeta":
			s.badMeta = true
		case key == "dp":
			s.dp = int(p.number(value))
		case key == "scattered":
			s.scattered = true
		case key == "hybrid":
			s.hybrid = true
		case key == "latent":
			s.latent = true
		case key == "nometa":
			s.noMeta = true
		case key == "own":
			s.own, s.noMeta = true, true
		case strings.HasPrefix(key, "hash."):
			s.prompt(strings.TrimPrefix(key, "hash.")).Hash = value
		case strings.HasPrefix(key, "portable."):
			s.prompt(strings.TrimPrefix(key, "portable.")).PortableHash = value
		case strings.HasPrefix(key, "length."):
			s.prompt(strings.TrimPrefix(key, "length.")).Length = p.number(value)
		default:
			p.t.Fatalf("setup: %q", arg)
		}
	}
	p.w = newHarness(p.t, s)
}

// prompt returns one engine's prompt, for the scenario to modify.
func (s *setting) prompt(of string) *Prompt {
	if s.prompts == nil {
		s.prompts = map[string]*Prompt{}
	}
	if s.prompts[of] == nil {
		s.prompts[of] = &Prompt{Length: s.length, Hash: "h"}
	}
	return s.prompts[of]
}

// engines returns the engines that word selects: a name such as p0, all, prefill or
// decode.
func (p *player) engines(word string) []*engine {
	var out []*engine
	for _, e := range p.w.engines {
		if word == "all" || word == e.name || word == "prefill" && e.prefill || word == "decode" && !e.prefill {
			out = append(out, e)
		}
	}
	if len(out) == 0 {
		p.t.Fatalf("no engine %q", word)
	}
	return out
}

// engine runs a command on the selected engines. "open ENGINE WAIT WAITED" also sets
// Open.Waited.
func (p *player) engine(args []string) {
	for _, e := range p.engines(args[1]) {
		switch args[0] {
		case "open":
			if wait := p.wait(args[2:]); len(args) > 3 {
				e.step(Open{Wait: wait, Waited: p.duration(args[3]), Prompt: e.prompt(wait)})
			} else {
				e.send(wait)
			}
		case "receive":
			e.receive(p.wait(args[2:]))
		case "pair":
			e.pair()
		case "unpair":
			e.step(Unpaired{Instance: "d"})
		case "chunk":
			c := Chunk{From: p.number(args[2]), To: p.number(args[3]), Source: e.sourcePages(), Last: slices.Contains(args, "last")}
			for _, arg := range args[4:] {
				if layers, ok := strings.CutPrefix(arg, "layers="); ok {
					c.Layers = int(p.number(layers))
				}
			}
			if p.w.setting.own {
				if c.WindowsLast = true; c.Last && c.Layers == 0 {
					c.Value = ownValue(p.w)
				}
			}
			e.step(c)
		case "abort":
			cause := &messages.Cause{Kind: messages.CauseKind_CAUSE_ABORTED, Text: "the caller of " + e.name + " gave up", Origin: e.name}
			if slices.Contains(args, "superseded") {
				cause = &messages.Cause{Kind: messages.CauseKind_CAUSE_SUPERSEDED, Text: "attempt 2 began", Origin: e.name}
			}
			e.step(Abort{Cause: cause})
		case "hold":
			e.holds = true
		case "free": // the node delivers the answers that it held back
			e.holds = false
			for _, ev := range e.held {
				p.w.later(e, ev)
			}
			e.held = nil
		case "die":
			p.w.die(e)
		case "misjudge": // only this engine declares another one dead
			cause := &messages.Cause{Kind: messages.CauseKind_CAUSE_PEER_LOST, Text: args[2] + " is declared dead", Origin: "gossip"}
			e.step(PeerLost{Engine: p.engines(args[2])[0].id, Cause: cause})
		case "evict": // the engine forgets its closed room
			e.record, e.finishes, e.unpinned, e.closed = nil, nil, 0, false
		case "roster": // engines that pair from here on get a different decode roster hash
			other := *p.w.pairing
			p.w.pairing = &other
			other.DecodeRoster = messages.RosterHash{9}
			if slices.Contains(args, "positions") {
				other.Fit = other.Fit.ByPosition()
			}
		default:
			p.t.Fatalf("command %q", args)
		}
	}
}

func (p *player) wait(args []string) time.Duration {
	if len(args) == 0 {
		return 0
	}
	return p.duration(args[0])
}

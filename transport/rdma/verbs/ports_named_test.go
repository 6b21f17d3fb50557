package verbs

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"kvferry/transport/rdma/rdmatest"
)

const fullRate, quarterRate = "400 Gb/sec (4X NDR)", "100 Gb/sec (4X EDR)"

func picksOf(t *testing.T, list string) (picks []Pick) {
	for _, text := range strings.Fields(list) {
		p, err := ParsePick(text)
		if err != nil {
			t.Fatal(err)
		}
		picks = append(picks, p)
	}
	return picks
}

// surveyed returns a line for each warning, and then the ports in use or the error.
func surveyed(c Config) (text string) {
	c.Log = func(level Level, line string) {
		if level == Warn {
			text += line + "\n"
		}
	}
	chosen, _, err := Survey(c)
	if err != nil {
		return text + err.Error()
	}
	return text + joined(chosen, Choice.Name)
}

func TestANamedPortIsASpareUntilItIsUsable(t *testing.T) {
	linkLocal, address := v2+"|fe80::1|eth0", v2+"|"+softAddress("a", 0)+"|eth0"
	for name, c := range map[string]struct {
		pick, state, netdev string
		gids                []string
		rateLater           string
	}{
		"down":                  {"a0", "1: DOWN", "down", []string{address}, fullRate},
		"initializing":          {"a0:1", "2: INIT", "up", []string{address}, fullRate},
		"down without a GID":    {"a0:1/1", "1: DOWN", "down", []string{""}, fullRate},
		"up without a GID":      {"a0", "4: ACTIVE", "up", []string{""}, fullRate},
		"without the named GID": {"a0:1/1", "4: ACTIVE", "up", []string{linkLocal}, fullRate},
		"its interface is down": {"a0", "4: ACTIVE", "down", []string{address}, fullRate},
		"slower than the other": {"a0", "1: DOWN", "down", []string{address}, quarterRate},
	} {
		t.Run(name, func(t *testing.T) {
			f, x, picks := newSoft(), softTree(t, "a", 2), picksOf(t, c.pick+" a1")
			x.net("eth0", c.netdev)
			x.port("a0", 1, c.state, "Ethernet", fullRate, c.gids...)
			want := regexp.MustCompile(`^a0:1 is a spare .*\na1:1$`)
			if got := surveyed(Config{Sysfs: x.root, Devices: picks, fabric: newSoft()}); !want.MatchString(got) {
				t.Fatalf("got %q, want %s", got, want)
			}
			w := &softPair{t: t, f: f, a: softNode(t, f, "a", 0, func(c *Config) { c.Sysfs, c.Devices = x.root, picks }), b: softNode(t, f, "b", 2)}
			w.World = rdmatest.NewWorld(t, w.a, w.b)
			defer w.Close()
			w.Connect()
			x.net("eth0", "up")
			x.port("a0", 1, "4: ACTIVE", "Ethernet", c.rateLater, linkLocal)
			w.a.cards[1].on(deviceEvent{kind: eventPort, port: 1, text: "port active"})
			x.port("a0", 1, "4: ACTIVE", "Ethernet", c.rateLater, linkLocal, address)
			f.send("a0", deviceEvent{kind: eventPort, port: 1, text: "GID change"})
			eventually(t, "both ports carry writes", func() bool { return len(f.queuesOf("a0")) > 0 && len(idleRails(w.a, "b")) == 0 })
		})
	}
}

// allBut opens any port, except those of one device.
type allBut string

func (missing allBut) open(device string, _ int) (nic, error) {
	if device == string(missing) {
		return nil, fmt.Errorf("there is no device %s", device)
	}
	return newFakeNic(fakeLimits), nil
}

func TestAListOfPortsIsRefusedOnlyIfItIsWrongOrUseless(t *testing.T) {
	x := softTree(t, "a", 5)
	x.port("a1", 1, "1: DOWN", "Ethernet", fullRate)
	x.port("a2", 1, "1: DOWN", "Ethernet", fullRate)
	x.port("a3", 1, "1: DOWN", "Unspecified", fullRate)
	x.port("a4", 2, "1: DOWN", "Ethernet", fullRate, "")
	for list, want := range map[string]string{
		"a0":         `^a0:1$`,
		"a4:1":       `^a4:1$`,
		"a4":         `^a4:2 is a spare .*\na4:1$`,
		"a0 a2":      `^a2:1 is left out .*DOWN.*there is no device.*\na0:1$`,
		"a1 a2":      `^verbs: device a1: .*DOWN.*no other named port`,
		"a0 a1 a9":   `^verbs: device a9: unknown name`,
		"a0 a1:2":    `^verbs: device a1: it has no port 2`,
		"a0 a1 a1:1": `^verbs: device a1:1: it is named twice`,
		"a0 a3":      `^verbs: device a3: .*its link layer`,
	} {
		got := surveyed(Config{Sysfs: x.root, Devices: picksOf(t, list), fabric: allBut("a2")})
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: got %q, want %s", list, got, want)
		}
	}
}

func TestOnlyAFasterPortThatCannotBeOpenedGetsAWarning(t *testing.T) {
	x := softTree(t, "a", 5)
	for i, gbps := range []int{400, 400, 200, 100, 0} {
		x.port(fmt.Sprint("a", i), 1, "4: ACTIVE", "Ethernet", fmt.Sprint(gbps, " Gb/sec"))
	}
	for _, c := range []struct{ given, named, want string }{
		{"a3", "", `^caches take a3:1 .*: a0:1 \(400 Gb/s\), a1:1 .*, a2:1 \(200 Gb/s\); .*vendor's library.*\na3:1$`},
		{"a1 a3", "", `^a1:1$`},
		{"a4", "", `^a4:1$`},
		{"a3", "a3", `^a3:1$`},
	} {
		got := surveyed(Config{Sysfs: x.root, Devices: picksOf(t, c.named), fabric: podFabric{newSoft(), strings.Fields(c.given)}})
		if !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

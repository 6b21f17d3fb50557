package verbs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/transport/rdma/rdmatest"
)

// ratedHost returns a host with one RoCE device for each rate.
func ratedHost(t *testing.T, name string, rates ...[]int) *tree {
	all := slices.Concat(rates...)
	x := softTree(t, name, len(all))
	for i, gbps := range all {
		x.setPort(fmt.Sprint(name, i), "4: ACTIVE", gbps)
	}
	return x
}

func portsAt(count, gbps int) []int { return slices.Repeat([]int{gbps}, count) }

func (x *tree) setPort(device, state string, gbps int) {
	x.replace(fmt.Sprint(gbps, " Gb/sec"), x.home(device), "ports/1/rate")
	x.replace(state, x.home(device), "ports/1/state")
}

func TestEachLowerRateIsJudgedAlone(t *testing.T) {
	for name, c := range map[string]struct{ used, out []int }{
		"four planes and a front end":  {slices.Concat(portsAt(16, 200), portsAt(2, 400)), portsAt(2, 25)},
		"exactly as fast":              {slices.Concat(portsAt(4, 200), portsAt(2, 400)), nil},
		"one of eight rails is dead":   {slices.Concat(portsAt(7, 200), portsAt(4, 400)), nil},
		"one of 16 rails is dead":      {slices.Concat(portsAt(15, 100), portsAt(4, 400)), nil},
		"seven count only as eight":    {portsAt(5, 400), portsAt(7, 200)},
		"six count as six":             {portsAt(1, 700), portsAt(6, 100)},
		"over half is not enough":      {portsAt(3, 400), portsAt(5, 200)},
		"too few":                      {portsAt(1, 400), portsAt(3, 200)},
		"too slow":                     {portsAt(8, 400), portsAt(4, 200)},
		"rates do not add up":          {portsAt(3, 400), slices.Concat(portsAt(4, 200), portsAt(4, 100))},
		"a rate between two in use":    {slices.Concat(portsAt(8, 100), portsAt(2, 400)), portsAt(2, 200)},
		"only the fastest are the bar": {slices.Concat(portsAt(1, 400), portsAt(8, 200), portsAt(4, 100), portsAt(1, 0)), nil},
	} {
		chosen, passed, err := Survey(Config{Sysfs: ratedHost(t, "a", c.used, c.out).root, fabric: newSoft()})
		var got []int
		for _, x := range chosen {
			got = append(got, int(x.Port.Gbps))
		}
		slices.Sort(got)
		slices.Sort(c.used)
		if err != nil || !slices.Equal(got, c.used) || len(passed) != len(c.out) {
			t.Errorf("%s: got the rates %v and error %v, want %v", name, got, err, c.used)
		}
	}
}

func TestPortsThatComeUpAreJudgedByTheSameRule(t *testing.T) {
	planes := slices.Concat(portsAt(1, 400), portsAt(4, 100))
	for name, c := range map[string]struct {
		first, late []int
		used        bool
	}{
		"a rail":                    {planes, portsAt(1, 100), true},
		"a faster port":             {planes, portsAt(1, 800), true},
		"a rate between two in use": {planes, portsAt(1, 200), false},
		"a management card":         {planes, portsAt(2, 25), false},
		"too few rails":             {portsAt(1, 400), portsAt(3, 200), false},
		"all rails, one by one":     {portsAt(2, 400), portsAt(4, 200), true},
	} {
		t.Run(name, func(t *testing.T) {
			x := ratedHost(t, "a", c.first, c.late)
			for i := range c.late {
				x.setPort(fmt.Sprint("a", len(c.first)+i), "1: DOWN", 40)
			}
			p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs = x.root })
			defer p.Close()
			if c.used && len(c.late) > 1 {
				time.Sleep(portRecheck * 5 / 4) // the look that follows the start would find the ports too
			}
			late := p.cards[len(c.first):]
			for i, spare := range late {
				x.setPort(spare.device, "4: ACTIVE", c.late[i])
				spare.on(deviceEvent{kind: eventPort, port: 1, text: "port active", repeated: true})
			}
			for _, spare := range late {
				eventually(t, fmt.Sprintf("%s is used: %t", spare.name(), c.used), func() bool { return (spare.isDown() == nil) == c.used })
			}
		})
	}
}

func TestPortsThatManageNVSwitchesStayOut(t *testing.T) {
	for _, board := range []string{"MT_0000001121", "NVD0000000079"} {
		for _, gbps := range []int{25, 100, 400} {
			x := ratedHost(t, "a", portsAt(1, gbps), portsAt(5, 100))
			x.setPort("a5", "1: DOWN", 100)
			for i := 1; i <= 5; i++ {
				x.file(board, x.home(fmt.Sprint("a", i)), "board_id")
			}
			for named, want := range map[string]string{"": "a0:1", "a1": "a1:1"} {
				p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs, c.Devices = x.root, picksOf(t, named) })
				if got := joined(p.cards, (*card).name); got != want {
					t.Errorf("%s beside %d Gb/s, named %q: got the cards %s, want %s", board, gbps, named, got, want)
				}
				p.Close()
			}
			_, passed, _ := Choose(x.devices(), nil)
			if len(passed) != 5 || !strings.Contains(passed[0].Why, "NVSwitches") {
				t.Errorf("%s beside %d Gb/s: got the reasons %v", board, gbps, passed)
			}
		}
	}
}

// One node is told to take only the front-end card of a host with planes.
func TestAHostWithPlanesServesAPeerThatUsesOnlyItsFrontEnd(t *testing.T) {
	for _, narrow := range []string{"a", "b"} {
		f := newSoft()
		start := func(name string) *Provider {
			return softNode(t, f, name, 0, func(c *Config) {
				c.Sysfs = ratedHost(t, name, portsAt(4, 200), portsAt(1, 400)).root
				if name == narrow {
					c.Devices = picksOf(t, name+"4")
				}
			})
		}
		for rail := range 4 {
			f.sever(fmt.Sprint("a", rail), "b4", true)
			f.sever(fmt.Sprint("b", rail), "a4", true)
		}
		w := &softPair{t: t, World: rdmatest.NewWorld(t, start("a"), start("b"))}
		w.number = w.Connect()
		w.from, w.to = w.Register(w.A, softSize), w.Register(w.B, softSize)
		rdmatest.Randomize(w.from, 7)
		w.grant = w.Grant(w.B, rdmatest.Whole(w.to))
		w.A.MustLand(w.number, w.all(8)...)
		w.same()
		w.Close()
	}
}

// switchdevHost returns a host with the virtual function a0, a1 without a cable, and the physical function pf.
func switchdevHost(t *testing.T, state string) *tree {
	x := softTree(t, "a", 2)
	x.port("a1", 1, "1: DOWN", "Ethernet", fullRate, "")
	x.device("pf", "mlx5_core", "pci0000:09/0000:09:00.0", 0)
	x.link("../0000:09:00.0", "devices/pci0000:01/0000:01:00.0/physfn")
	for port := 1; port <= 72; port++ {
		x.port("pf", port, state, "Ethernet", fullRate)
		if err := os.Mkdir(filepath.Join(x.root, x.home("pf"), "ports", fmt.Sprint(port), "gids"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return x
}

func TestAPortWithoutAGIDTableIsNeverOpened(t *testing.T) {
	for _, state := range []string{"1: DOWN", "4: ACTIVE"} {
		x := switchdevHost(t, state)
		for _, named := range []string{"", "pf a0 a1", "pf:2 a0 a1"} {
			p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs, c.Devices, c.Log = x.root, picksOf(t, named), nil })
			if got := joined(p.cards, (*card).name); got != "a0:1, a1:1" {
				t.Errorf("%s, named %q: got the cards %s, want a0:1 and the spare a1:1", state, named, got)
			}
			p.Close()
		}
		for named, want := range map[string]string{
			"pf a0": `^pf is named, but left out: it has no GID table.*\na0:1$`,
			"pf":    `^verbs: device pf: .*it has no GID table`,
		} {
			if got := surveyed(Config{Sysfs: x.root, Devices: picksOf(t, named), fabric: newSoft()}); !regexp.MustCompile(want).MatchString(got) {
				t.Errorf("%s, named %q: got %q, want %s", state, named, got, want)
			}
		}
	}
}

// infiniBandPort gives a device a port with some partition keys.
func (x *tree) infiniBandPort(device, keys string) {
	x.port(device, 1, "4: ACTIVE", "InfiniBand", fullRate, v1+"|fe80::"+device)
	for i, key := range strings.Fields(keys) {
		x.file(key, x.home(device), "ports/1/pkeys", fmt.Sprint(i))
	}
}

func TestTheFirstKeyWithFullMembershipIsTheDefault(t *testing.T) {
	for _, c := range []struct {
		keys           string
		setting, index int
		logged         string
	}{
		{"0x7fff 0x8003", 0, 1, "key 0x8003"},
		{"0xffff 0x8003", 0, 0, "key 0xffff"},
		{"0x7fff 0x0000 0x8000 0x0002 0x8005 0x8003", 0, 4, "key 0x8005"},
		{"0x7fff 0x0003", 0, 0, "key 0x7fff (limited member)"},
		{"", 0, 0, "key at index 0"},
		{"0x7fff 0x8003", 0x7fff, 0, "key 0x7fff (limited member)"},
	} {
		var logged string
		log := func(level Level, text string) {
			if level == Info && strings.HasPrefix(text, "a:1 is used") {
				logged = text
			}
		}
		build := func(x *tree, name string) { x.infiniBandPort(name, c.keys) }
		for _, l := range links(t, build, func(config *Config) { config.PartitionKey, config.Log = c.setting, log }) {
			if l.Partition != c.index {
				t.Errorf("%+v: got index %d", c, l.Partition)
			}
		}
		if !strings.HasSuffix(logged, c.logged) {
			t.Errorf("%+v: got the line %q", c, logged)
		}
	}
}

func TestASessionWithoutAStripeNamesThePartition(t *testing.T) {
	for name, c := range map[string]struct{ retry, handshake time.Duration }{
		"the cards give up":       {retry: 30 * time.Millisecond},
		"the handshake times out": {retry: 3 * time.Second, handshake: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			f := newSoft()
			f.retry = c.retry
			f.sever("a0", "b0", true)
			start := func(name string) *Provider {
				x := softTree(t, name, 1)
				x.infiniBandPort(name+"0", "0x7fff")
				return softNode(t, f, name, 0, func(config *Config) { config.Sysfs, config.HandshakeTimeout = x.root, c.handshake })
			}
			w := &softPair{t: t, a: start("a"), b: start("b"), number: 1}
			w.World = rdmatest.NewWorld(t, w.a, w.b)
			defer w.Close()
			if err := errors.Join(w.B.Connect(w.number, w.A), w.A.Connect(w.number, w.B)); err != nil {
				t.Fatal(err)
			}
			for _, n := range []*rdmatest.Node{w.A, w.B} {
				const want = `partition key 0x7fff \(limited member\).*rdma-partition-key`
				if err := w.disconnected(n); !regexp.MustCompile(want).MatchString(err.Error()) {
					t.Errorf("got %q, want %s", err, want)
				}
			}
		})
	}
}

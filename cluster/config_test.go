package cluster

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestConfigErrorsNameTheInvalidField(t *testing.T) {
	for _, c := range []struct {
		want   string
		change func(*Config)
	}{
		{"name", func(c *Config) { c.Name = "" }},
		{"address", func(c *Config) { c.Address = "nowhere" }},
		{"address", func(c *Config) { c.Address = "[::]:1" }},
		{"label", func(c *Config) { c.Label = "a b" }},
		{"protocol versions", func(c *Config) { c.VersionMin, c.VersionMax = 3, 2 }},
		{"seed", func(c *Config) { c.Seeds = []string{"a:b:c:d/"} }},
		{"seed", func(c *Config) { c.Seeds = []string{""} }},
		{"probe timeout", func(c *Config) { c.Timing.ProbeTimeout = time.Second }},
		{"rejoin", func(c *Config) { c.Timing.Rejoin = -1 }},
		{"suspicion mult", func(c *Config) { c.Timing.SuspicionMult = -1 }},
	} {
		config := Config{Name: "n", Address: "127.0.0.1:1"}
		c.change(&config)
		if _, err := config.resolve(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want an error about %q", err, c.want)
		}
	}
}

func TestSeedsGetTheDefaultPort(t *testing.T) {
	c, err := Config{Name: "n", Address: "h:1", Seeds: []string{"a", "b:9", "10.0.0.1", "fd00::1", "[fd00::2]", "[fd00::3]:9"}}.resolve()
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(c.Seeds, " "); got != "a:7946 b:9 10.0.0.1:7946 [fd00::1]:7946 [fd00::2]:7946 [fd00::3]:9" {
		t.Errorf("got %s", got)
	}
}

func TestReadKeyReturnsAKeyOrTheCause(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	for _, n := range []int{16, 24, 32} {
		text := "\n " + base64.StdEncoding.EncodeToString(make([]byte, n)) + " \n"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if key, err := ReadKey(file); err != nil || len(key) != n {
			t.Errorf("got %d bytes, %v", len(key), err)
		}
	}
	for text, want := range map[string]string{
		"AAAA":           "got 3 bytes",
		"not base64 !!!": "not base64",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadKey(file); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "!!!") {
			t.Errorf("got %v", err)
		}
	}
	if _, err := ReadKey(file + "none"); err == nil {
		t.Error("got no error for a file that is not there")
	}
}

func TestMemberlistLogKeepsItsLevels(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	log := bridge(zap.New(core), nil, &loadMeter{}, "")
	for _, line := range []string{"[DEBUG] memberlist: a", "[INFO] memberlist: b", "[WARN] memberlist: c", "[ERR] memberlist: d", "[ERR] e", "plain"} {
		log.Print(line)
	}
	var got []string
	for _, e := range logs.All() {
		got = append(got, e.Level.String()+" "+e.Message)
	}
	if s := strings.Join(got, ","); s != "debug a,info b,warn c,error d,error e,info plain" {
		t.Errorf("got %s", s)
	}
}

func TestMemberlistWarningsNameTheLikelySetting(t *testing.T) {
	core, logs := observer.New(zap.DebugLevel)
	leaving := make(chan struct{})
	log := bridge(zap.New(core), leaving, &loadMeter{}, "")
	log.Print("[WARN] memberlist: Refuting a suspect message (from: a-1)")
	log.Print("[WARN] memberlist: Was able to connect to a-1 over TCP but UDP probes failed, network may be misconfigured")
	if n := logs.FilterMessageSnippet("--advertise").Len(); n != 2 {
		t.Errorf("%d of 2 warnings name the setting: %v", n, logs.All())
	}
	close(leaving)
	log.Print("[WARN] memberlist: Was able to connect to a-2 over TCP but UDP probes failed, network may be misconfigured")
	if last := logs.All()[2]; last.Level != zap.DebugLevel || strings.Contains(last.Message, "--advertise") {
		t.Errorf("a node that leaves logs %v, want no warning", last)
	}
}

func TestNewIncarnationsAreHigherWithTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := NewIncarnation()
		time.Sleep(time.Microsecond) // virtual
		if b := NewIncarnation(); b <= a {
			t.Errorf("got %x after %x", b, a)
		}
	})
}

package security

import (
	"slices"
	"testing"
	"time"

	"kvferry/tests/support/extent"

	"kvferry/node"
)

// rotate changes the files of one node after the other. Rooms move until the node has reloaded, and for
// several gossip probes afterwards.
func (f *fixture) rotate(message string, change func(dir string)) {
	members := f.a.Members()
	for _, m := range []member{f.a, f.b} {
		before, reloaded := m.logged(message), time.Now()
		change("keys/" + m.Self().Name)
		f.eventually(message, func() bool {
			if f.healthy(); !slices.Equal(f.a.Members(), members) || !slices.Equal(f.b.Members(), members) {
				f.Fatalf("the members changed to %v and %v", f.a.Members(), f.b.Members())
			}
			if m.logged(message) == before {
				reloaded = time.Now()
			}
			return time.Since(reloaded) > time.Second
		})
	}
}

func TestGossipKeysRotateUnderRunningRooms(t *testing.T) {
	t.Run("with certificates", func(t *testing.T) { rotateKeys(t, func(*node.Config) {}) })
	t.Run("without", func(t *testing.T) { rotateKeys(t, keyAlone) })
}

func rotateKeys(t *testing.T, option func(*node.Config)) {
	f := secured(t, option)
	old, next := f.read("keys/gossip.key"), f.read("other/gossip.key")
	f.rotate("gossip keys not reloaded", func(dir string) { f.write(dir + "/gossip.key") })
	for _, keys := range [][][]byte{{old, next}, {next, old}, {next}} {
		f.rotate("gossip keys reloaded", func(dir string) { f.write(dir+"/gossip.key", keys...) })
		if f.config("keys/a", option).Certificates == nil { // a new connection, as after an idle time
			for _, key := range [][]byte{old, next} {
				isListed := slices.ContainsFunc(keys, func(k []byte) bool { return slices.Equal(k, key) })
				if got := f.reaches(f.proving(key, old, next), f.a); (got == "actors queries") != isListed {
					t.Errorf("a key that is listed (%t) reaches %q", isListed, got)
				}
			}
		}
	}
	if f.a.undecrypted()+f.b.undecrypted() > 0 {
		t.Error("a node could not decrypt gossip during the rotation")
	}
	c := f.start(f.config("keys/c", option))
	f.eventually("the refusal of the old key", func() bool { return f.a.undecrypted() > 0 })
	if len(c.Members()) != 1 || len(f.a.Members()) != 2 {
		t.Fatal("a node joined with the old key")
	}
	f.write("keys/c/gossip.key", next)
	f.d = f.attach(c, "late")
	f.healthy()
}

func TestANewCAShutsOutTheOldCertificates(t *testing.T) {
	extent.Rare(t, "waits for new files to be read")
	data := &dataPort{}
	f := secured(t, data.record)
	old, next := f.read("keys/ca.crt"), f.read("other/ca.crt")
	f.rotate("certificates reloaded", func(dir string) { f.write(dir+"/ca.crt", old, next) })
	f.rotate("certificates reloaded", func(dir string) {
		f.write(dir+"/tls.crt", f.read("other/a/tls.crt"))
		f.write(dir+"/tls.key", f.read("other/a/tls.key"))
	})
	f.expectPorts(data, "the old certificate, while both CAs are trusted", f.client("other", f.pairOf("keys/c")), "actors data http")
	f.rotate("certificates reloaded", func(dir string) { f.write(dir+"/ca.crt", next) })
	f.expectPorts(data, "the old certificate", f.client("other", f.pairOf("keys/c")), "")
	f.write("other/c/gossip.key", f.read("keys/gossip.key"))
	f.d = f.attach(f.start(f.config("other/c")), "late")
	f.healthy()
}

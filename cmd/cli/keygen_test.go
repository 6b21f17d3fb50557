package cli

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// keyFiles returns the contents of all files below keys, and checks their modes.
func keyFiles(t *testing.T) map[string]string {
	files := map[string]string{}
	err := filepath.Walk("keys", func(path string, info fs.FileInfo, err error) error {
		if err == nil && filepath.Ext(path) != ".crt" && info.Mode()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		if b, err := os.ReadFile(path); err == nil {
			files[path] = string(b)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestKeygenKeepsSecretsPrivateAndNeverOverwrites(t *testing.T) {
	t.Chdir(t.TempDir())
	if code, out, text := kvferry("keygen", "keys"); code != 0 || !strings.Contains(out, "kvferry run --tls-ca keys/node/ca.crt") {
		t.Fatal(code, out, text)
	}
	before := keyFiles(t)
	if len(before) != 10 || before["keys/client/gossip.key"] != "" {
		t.Errorf("got %d files, want 3 of the cluster, 4 of the node and 3 of the client", len(before))
	}
	for args, want := range map[string]string{
		"":                          "want one directory",
		"keys":                      "never overwrites",
		"keys --node new,node":      "never overwrites",
		"keys --node client":        "never overwrites",
		"keys --node a --client a":  "not in use",
		"keys --node ..":            "--node",
		"keys --node a/b":           "--node",
		"keys --node a --days 0":    "--days",
		"keys --node a --host a:80": "--host",
		"keys/node --node a":        "ca.key",
	} {
		if code, _, text := kvferry(strings.Fields("keygen " + args)...); code != 1 || !strings.Contains(text, want) || !maps.Equal(keyFiles(t), before) {
			t.Errorf("%q: got %d, %s; want %q and no change", args, code, text, want)
		}
	}
}

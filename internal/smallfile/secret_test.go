package smallfile

import (
	"encoding/base64"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRandomKeysAreNotQuoted(t *testing.T) {
	t.Chdir(t.TempDir())
	random := rand.NewChaCha8([32]byte{})
	for _, size := range []int{16, 24, 32} {
		for range 2000 {
			secret := make([]byte, size)
			_, _ = random.Read(secret) // never fails
			key := base64.StdEncoding.EncodeToString(secret)
			if _, err := Read(key); !errors.Is(err, errSecret) {
				t.Fatalf("%s: got %v", key, err)
			}
		}
	}
}

func TestRandomTokensAreNotQuoted(t *testing.T) {
	t.Chdir(t.TempDir())
	tokens := []string{"S3cr3t/P@ss-w0rd!2026", "Zk39dLq0Xw8Ht5Vb.qwerty"}
	random := rand.NewChaCha8([32]byte{})
	for range 2000 {
		secret := make([]byte, 16)
		_, _ = random.Read(secret) // never fails
		tokens = append(tokens, base64.RawStdEncoding.EncodeToString(secret), base64.RawURLEncoding.EncodeToString(secret))
	}
	for _, token := range tokens {
		if err := CheckTokenPath(token); !errors.Is(err, errSecret) {
			t.Errorf("%s: got %v", token, err)
		}
	}
}

func TestAFileWithTheNameOfASecretIsRead(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"q83vEjRWeJCrze8SNFZ4kA==", "q83v/jRWeJCrze8SNFZ4kA==", strings.Repeat("a1", 16), "-----BEGIN", "s3cret"} {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte("text"), 0o600)); err != nil {
			t.Fatal(err)
		}
		if text, err := Read(name); err != nil || string(text) != "text" || CheckTokenPath(name) != nil {
			t.Errorf("%s: got %q, %v and %v", name, text, err, CheckTokenPath(name))
		}
	}
}

func TestOtherWrongPathsAreQuoted(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, path := range []string{
		"missing", "http-token", "Node1.key", "keys/node/tls.key", "/nowhere/secrets/kvferry/gossips", "~/token", "$HOME/token",
		"/Users/alice/keys/gossip", "/Secrets/kvferry/gossip1", "keys2/Prefill0/gossipkey", "/k8s/token", "./token",
		filepath.Join(t.TempDir(), "No/Such/Folder/Token"),
	} {
		if _, err := Read(path); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), path) || CheckTokenPath(path) != nil {
			t.Errorf("%s: got %v and %v", path, err, CheckTokenPath(path))
		}
	}
}

// Package ownkey provides the gossip key of nodes that were given none. One user's nodes on a host share it.
package ownkey

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"kvferry/cluster"
)

const (
	// keyBytes selects AES-256, as "kvferry keygen" does.
	keyBytes = 32

	// touchEvery keeps the key's file from the cleaners of /tmp, which remove files that have been unused for days.
	touchEvery = time.Hour
)

// processKey is what a new file gets. Without a file, the nodes of one process still meet.
var processKey = sync.OnceValue(func() []byte {
	key := make([]byte, keyBytes)
	_, _ = rand.Read(key) // never fails
	return key
})

// ForNode returns the key that this user's nodes share, from the folder through which servers find each other. The file is
// never read again: after a cleanup of /tmp, another user could make it. Until ctx ends, it is kept from such a cleanup.
func ForNode(ctx context.Context, log *zap.Logger) []byte {
	path := keyPath()
	key, err := readOrMakeKey(path)
	if err != nil {
		log.Warn("no node of another process can join: set TMPDIR to a folder of your own, or KVFERRY_GOSSIP_KEY_FILE", zap.Error(err))
		return processKey()
	}
	log.Info("only this user's nodes on this host can join; others need the same KVFERRY_GOSSIP_KEY_FILE", zap.String("own_key", path))
	go keepFresh(ctx, path)
	return key
}

// Read returns the key in the file, which it makes if that is missing.
func Read() ([]byte, error) { return readOrMakeKey(keyPath()) }

func keyPath() string {
	return filepath.Join(os.TempDir(), fmt.Sprint("kvferry-", os.Getuid()), "gossip.key")
}

func keepFresh(ctx context.Context, path string) {
	for ctx.Err() == nil {
		_ = unix.Lutimes(path, nil) // a missing file harms only later nodes
		select {
		case <-time.After(touchEvery):
		case <-ctx.Done():
		}
	}
}

func readOrMakeKey(path string) ([]byte, error) {
	if err := makePrivateFolder(filepath.Dir(path)); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	err = unix.Flock(int(file.Fd()), unix.LOCK_EX) // of nodes that start at once, one writes
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	info, err := file.Stat()
	if err == nil && info.Size() == 0 {
		_, err = fmt.Fprintln(file, base64.StdEncoding.EncodeToString(processKey()))
	}
	if err != nil {
		return nil, err
	}
	return cluster.ReadKey(path)
}

// makePrivateFolder makes a folder that only this user can use, or checks that it is one.
func makePrivateFolder(folder string) error {
	made := os.Mkdir(folder, 0o700)
	info, err := os.Lstat(folder)
	if err != nil {
		return errors.Join(made, err)
	}
	owner := int(info.Sys().(*syscall.Stat_t).Uid)
	if !info.IsDir() || info.Mode().Perm()&0o077 != 0 || owner != os.Getuid() {
		return fmt.Errorf("%s: got %v of user %d, want a folder that only user %d can use", folder, info.Mode(), owner, os.Getuid())
	}
	return nil
}

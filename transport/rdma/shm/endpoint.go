package shm

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// UnreachableError reports that two processes cannot share memory and that retrying will not
// help. Disconnected carries it shortly after Connect.
type UnreachableError struct {
	Reason string // one of the constants below
	Err    error
}

// Values of UnreachableError.Reason.
const (
	OtherHost      = "the peer is on another host, or this host has rebooted"
	OtherNamespace = "the peer is in another network namespace"
	OtherUser      = "the peer runs as another user"
	NoProcess      = "cannot monitor the peer's process for exit"
	NoMemory       = "memory cannot be handed over"
	BadEndpoint    = "the peer's endpoint is not a shared-memory endpoint"
)

func (e *UnreachableError) Error() string { return fmt.Sprintf("shm: %s: %v", e.Reason, e.Err) }
func (e *UnreachableError) Unwrap() error { return e.Err }

// unreachable wraps err in an *UnreachableError, unless it is a temporary lack of file
// descriptors.
func unreachable(reason string, err error) error {
	if errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) || errors.Is(err, unix.ETOOMANYREFS) {
		return fmt.Errorf("shm: no file descriptor is left: %w", err)
	}
	return &UnreachableError{reason, err}
}

// endpoint is a provider's address. An abstract socket is reachable only within its network
// namespace.
type endpoint struct {
	boot    string // the kernel's boot id
	network string // the network namespace, e.g. net:[4026531833]
	socket  string // an abstract name, drawn at random
}

const endpointScheme = "shm1"

func newEndpoint() (endpoint, error) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return endpoint{}, fmt.Errorf("shm: read the boot ID: %w", err)
	}
	network, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return endpoint{}, fmt.Errorf("shm: identify the network namespace: %w", err)
	}
	var name [16]byte
	_, _ = rand.Read(name[:]) // it never fails
	return endpoint{strings.TrimSpace(string(boot)), network, socketPrefix + hex.EncodeToString(name[:])}, nil
}

func (e *endpoint) encode() []byte {
	return []byte(strings.Join([]string{endpointScheme, e.boot, e.network, e.socket}, " "))
}

// socketPrefix begins the name of every provider's socket. It keeps a peer from directing this process to
// another service of the host.
const socketPrefix = "@kvferry-"

// reach parses a peer's endpoint, and returns an error if it is unreachable from e.
func (e *endpoint) reach(raw []byte) (peer endpoint, err error) {
	tokens := strings.Split(string(raw), " ")
	if len(tokens) != 4 || tokens[0] != endpointScheme || !strings.HasPrefix(tokens[3], socketPrefix) || len(tokens[3]) > 100 {
		return peer, &UnreachableError{BadEndpoint, fmt.Errorf("got %.200q", raw)}
	}
	peer = endpoint{tokens[1], tokens[2], tokens[3]}
	switch {
	case peer.boot != e.boot:
		return peer, &UnreachableError{OtherHost, fmt.Errorf("the peer's boot ID is %.64q, the local one is %q", peer.boot, e.boot)}
	case peer.network != e.network:
		return peer, &UnreachableError{OtherNamespace, fmt.Errorf("the peer's is %.64q, the local one is %q", peer.network, e.network)}
	}
	return peer, nil
}

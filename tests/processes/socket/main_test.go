// Package socket runs engines and nodes as separate processes, and kills, suspends or disconnects
// them. The test maps the memory of all engines and compares every transferred byte.
package socket

import (
	"errors"
	"fmt"
	"io"
	"os"
	"testing"
	"time"
)

// childEnv makes the test binary a node or an engine.
const childEnv = "KVFERRY_ENGINES_CHILD"

// patience is how long a test waits for an expected event.
const patience = 60 * time.Second

func TestMain(m *testing.M) {
	child, ok := map[string]func(io.Reader, io.Writer) error{"node": runNode, "engine": runEngine}[os.Getenv(childEnv)]
	if !ok {
		os.Exit(m.Run())
	}
	if err := child(os.Stdin, os.Stdout); err != nil && !errors.Is(err, io.EOF) {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

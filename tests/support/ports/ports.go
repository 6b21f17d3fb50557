// Package ports chooses ports for tests that must know an address before they listen on it.
//
// Do not listen on port 0 and close that socket instead. Any connection of another test may then get that port, or the next ones.
package ports

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

const (
	// The kernel assigns ports from 32768 on, and servers, the selftest and the tests in Python take those from 10000 to 29999.
	first, end = 30000, 32768
	// A test gets a block of ports, and claims it by listening on the last one.
	block = 32
	most  = block - 1
)

// Free returns the first of n free ports of 127.0.0.1. No other caller gets them before the test ends, also in another process.
func Free(t testing.TB, n int) int {
	t.Helper()
	if n > most {
		t.Fatalf("ports in a row: got %d, want at most %d", n, most)
	}
	for _, i := range rand.Perm((end - first) / block) {
		port := first + i*block
		claim, err := net.Listen("tcp", Address(port+most))
		if err != nil {
			continue
		}
		if areFree(port, n) {
			t.Cleanup(func() { claim.Close() })
			return port
		}
		claim.Close()
	}
	t.Fatalf("found no %d free ports from %d to %d", n, first, end-1)
	return 0
}

// Address returns a port's address on 127.0.0.1.
func Address(port int) string { return fmt.Sprint("127.0.0.1:", port) }

func areFree(port, n int) bool {
	for i := range n {
		l, err := net.Listen("tcp", Address(port+i))
		if err != nil {
			return false
		}
		l.Close()
	}
	return true
}

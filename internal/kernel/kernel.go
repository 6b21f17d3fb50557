// Package kernel holds the system calls that only Linux has, so that the module also compiles for macOS. In such a portable
// build, a call that only tunes does nothing, and the others fail. The tag kvferry_portable makes one on Linux, for tests.
package kernel

import (
	"errors"
	"runtime"
)

// Portable describes a build in which IsLinux is false.
const Portable = "portable build for " + runtime.GOOS + ", which has only TCP and engines in Go"

// ErrNotLinux is the error of a call or a feature that a portable build lacks.
var ErrNotLinux = errors.New("needs Linux: got a " + Portable)

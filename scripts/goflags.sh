# Sets Go's flags for .ci/run and make test, so that they compile each package only once.
# shellcheck shell=bash

# The wheel is built with -trimpath, and Go's cache shares nothing between builds with and without it.
# go test would vet every dependency again, although make lint has done that.
GOFLAGS="$(go env GOFLAGS) -trimpath -vet=off"
# A program that is built with -trimpath cannot find the standard library without this. Some tests and staticcheck read it.
GOROOT=$(go env GOROOT)
export GOFLAGS GOROOT

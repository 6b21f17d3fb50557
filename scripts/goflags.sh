# Sets Go's flags for .ci/run and make test.
# shellcheck shell=bash

# The wheel is built with -trimpath, and Go's cache shares nothing between builds with and without it.
# go test would vet every dependency again, although make lint has done that.
GOFLAGS="$(go env GOFLAGS) -trimpath -vet=off"
# The limit for a package only has to end a hang. With KVFERRY_TEST_ALL on two busy cores, several need more than Go's 10 minutes, and the slowest over 40.
GOFLAGS="-timeout=70m $GOFLAGS"
# A program that is built with -trimpath cannot find the standard library without this. Some tests and staticcheck read it.
GOROOT=$(go env GOROOT)
export GOFLAGS GOROOT

#!/usr/bin/env bash
# Runs every fuzz target for a fixed time, one target per core.
#
#   scripts/fuzz.sh [TIME [PATTERN]]
#
# PATTERN selects targets by file and name. A failing input is saved in the package's testdata,
# where it becomes a regression test.
set -euo pipefail
cd "$(dirname "$0")/.."
time=${1:-10s} pattern=${2:-.}
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

# fuzz "FILE:func TARGET" runs one target and prints its result.
fuzz() {
	local package target=${1#*:func }
	package=$(dirname "${1%%:*}")
	local log=$out/${package//\//_}-$target
	# By default, minimizing an input can take a minute, during which nothing is fuzzed.
	if ! go test "$package" -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 1s -parallel 1 >"$log" 2>&1; then
		# go test sometimes reports the end of -fuzztime as a failure. A real failure has an input.
		if grep -q 'Failing input' "$log" || ! grep -q '^ *context deadline exceeded$' "$log"; then
			printf '%s %s\n%s\n' "$package" "$target" "$(cat "$log")"
			return 1
		fi
	fi
	# go test succeeds if -fuzz matches nothing.
	if ! grep -q '^fuzz: ' "$log"; then
		printf '%s %s was not fuzzed\n%s\n' "$package" "$target" "$(cat "$log")"
		return 1
	fi
	printf '%s %s\n%s\n' "$package" "$target" "$(grep -E '^fuzz: ' "$log" | tail -1)"
}
export -f fuzz
export out time

grep -roE --include='*_test.go' '^func Fuzz[A-Za-z0-9_]*' . | grep -E "$pattern" | sort |
	xargs -d '\n' -P "$(nproc)" -I{} bash -euc 'fuzz "$1"' - {}

#!/bin/sh
# Regenerates the *.pb.go files and the descriptor set of the Python package. With --check it changes nothing,
# and fails if a file is out of date. Needs protoc.
set -eu
cd "$(dirname "$0")/.."
if ! command -v protoc >/dev/null; then
	echo "protoc is missing: install protobuf-compiler" >&2
	exit 1
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/out/python/kvferry/client"
go build -o "$work/" google.golang.org/protobuf/cmd/protoc-gen-go
PATH="$work:$PATH" protoc -I proto --go_out="$work/out" --go_opt=module=kvferry $(find proto -name '*.proto')
protoc -I proto --descriptor_set_out="$work/out/python/kvferry/client/engine.desc" proto/kvferry/engine/v1/engine.proto

status=0
for file in $(cd "$work/out" && find . -type f); do
	# The header of a Go file names the version of protoc, which does not change the code.
	if diff -q -I '^//[[:space:]]*protoc  *v' "$work/out/$file" "$file" >/dev/null 2>&1; then
		continue
	elif [ "${1:-}" = --check ]; then
		echo "$file differs from its source in proto/: run make generate" >&2
		status=1
	else
		cp "$work/out/$file" "$file"
	fi
done
exit $status

# CONTRIBUTING.md says when to use which target.
.PHONY: test lint verify generate wheels

# The Go tests that take seconds, and the tests of the installed Python package.
test:
	go test -short ./...
	scripts/python-checks --tests

# gofmt, vet, staticcheck, ruff and mypy.
lint:
	.ci/run lint

# Fails if go.mod is not tidy, or if a generated file differs from its source.
verify:
	go mod tidy -diff
	scripts/protoc.sh --check

# Regenerates the code of proto/.
generate:
	scripts/protoc.sh

# Writes the manylinux wheels for x86-64 and arm64, and the sdist, to dist/.
wheels:
	scripts/wheels

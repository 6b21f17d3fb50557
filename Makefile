# CONTRIBUTING.md says when to use which target.
.PHONY: serve test lint verify generate wheels

MODEL = HuggingFaceTB/SmolLM2-135M-Instruct
PORT = 8000
# cpu or gpu. Without it, the servers run on a GPU if one can serve.
DEVICE =
PYTHON = python3

# Installs SGLang and KVFerry, starts prefill, decode and a router, asks a question, and serves until Ctrl-C.
serve:
	@command -v '$(PYTHON)' >/dev/null || { echo 'make serve: Python: got no $(PYTHON) on PATH: apt install python3-venv' >&2; exit 1; }
	@PYTHONPATH=scripts exec '$(PYTHON)' -m serve --model='$(MODEL)' --port='$(PORT)' --device='$(DEVICE)'

# The Go tests that -short keeps, and the tests of the installed Python package. docs/testing.md says how long they take.
test:
	scripts/test

# gofmt, vet, staticcheck, ruff, mypy and cppcheck.
lint:
	.ci/run lint

# Fails if go.mod is not tidy, or if a generated file differs from its source.
verify:
	go mod tidy -diff
	scripts/protoc.sh --check
	scripts/rules.sh --check

# Regenerates the code of proto/, and the alert rules for Kubernetes.
generate:
	scripts/protoc.sh
	scripts/rules.sh

# Writes the manylinux wheels for x86-64 and arm64, and the sdist, to dist/.
wheels:
	scripts/wheels

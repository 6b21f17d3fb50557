#!/usr/bin/env bash
# Prints progress, and then the tables of simulated clusters in docs/performance.md.
# Usage: scripts/scale-table.sh [NODES...]   (multiples of 10; the default is 10 100 1000)
# EVENT=partition measures only the cold start and that event.
# Above 500 nodes, the event "restart of half" is skipped unless EVENT names it. Raise GOMEMLIMIT to run it.
set -euo pipefail
cd "$(dirname "$0")/.."
# Collect garbage rarely, until the heap of a large cluster nears the limit.
export GOGC=${GOGC:-400} GOMEMLIMIT=${GOMEMLIMIT:-13GiB}
exec go test -C ./tests/nodes/scale -timeout 0 -run '^TestTable$' -event "${EVENT:-}" -table "${*:-10 100 1000}"

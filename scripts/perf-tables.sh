#!/usr/bin/env bash
# Measures the transport, plan and room figures of docs/benchmarks.md on this machine.
# Arguments select sections. All sections together take about ten minutes.
#
#   scripts/perf-tables.sh [limits tcp strided shm connections plan rooms large engines peers]
#
# RUN is a command prefix for each measurement, such as RUN="flock /tmp/lock". KVFERRY is the
# binary to measure; by default the script builds one.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -z "${KVFERRY:-}" ]; then
	dir=$(mktemp -d)
	trap 'rm -rf "$dir"' EXIT
	KVFERRY=$dir/kvferry
	go build -o "$KVFERRY" ./cmd/kvferry
fi

# run runs kvferry, and prints the command and its output as Markdown code blocks.
run() {
	printf '\n```sh\nkvferry %s\n```\n\n```text\n' "$*"
	# shellcheck disable=SC2086 # RUN may have arguments
	${RUN:-} "$KVFERRY" "$@" 2>/dev/null
	echo '```'
}

# plan prints a table row: the varied value, then the results of bench plan.
plan() {
	local name=$1 json v
	shift
	# shellcheck disable=SC2086
	json=$(${RUN:-} "$KVFERRY" bench plan "$@" -o json)
	printf '| %s |' "$name"
	for v in records runs build_us wire_bytes expanded_records expanded_us; do
		printf ' %s |' "$(sed -E "s/.*\"$v\":([0-9]+).*/\1/" <<<"$json")"
	done
	echo
}
plans() {
	printf '\n| %s | records | runs | build time, us | encoded size, bytes | rows | time to list every row, us |\n|---|---|---|---|---|---|---|\n' "$1"
}

limits() { run bench limits --seconds 0.15; }
tcp() { run bench transport --provider tcp --block 512,2KiB,4KiB,16KiB,64KiB,1MiB --seconds 0.35 --rounds 5; }
strided() { run bench transport --provider tcp --rows strided --block 512,1KiB,2KiB,4KiB --seconds 0.35 --rounds 5; }
shm() { run bench transport --provider shm --block 512,2KiB,4KiB,16KiB,64KiB,1MiB --seconds 0.25 --rounds 5; }
connections() {
	for n in 1 2 4 8; do
		run bench transport --provider tcp --block 4KiB,64KiB --connections "$n" --seconds 0.35 --rounds 5
	done
}
plan_tables() {
	plans "tokens"
	for n in 1024 4096 16384 65536 262144 1048576; do plan "$n" --tokens "$n"; done
	plans "consecutive pages per run"
	for n in 1 2 4 16 64 4096; do plan "$n" --together "$n"; done
	plans "tokens per page, TP 2 to 4, 131,072 tokens"
	for n in 1 16 64 256; do plan "$n" --prefill "tp=2,page=$n" --decode "tp=4,page=$n"; done
	plans "TP, prefill to decode"
	for n in "1 1" "2 4" "4 2" "8 1" "1 8" "8 8"; do plan "${n/ / to }" --prefill "tp=${n% *},page=64" --decode "tp=${n#* },page=64"; done
	plan "2 to 4, HND, page sizes 16 and 64" --prefill tp=2,page=16 --decode tp=4,page=64,layout=hnd
}
rooms() {
	run bench rooms --in-flight 1,4,16,64,256,1024 --seconds 0.7
	for n in 16 256 4096 65536; do run bench rooms --in-flight 1,64 --tokens "$n" --seconds 0.5; done
}
large() {
	for p in shm tcp; do run bench rooms --bytes 1GiB --provider "$p" --seconds 2 --rounds 5; done
}
engines() {
	for p in shm tcp; do run bench engine --provider "$p" --seconds 2 --rounds 5; done
}
peers() {
	printf '\n| decode nodes | seconds | GB/s | p50, ms | p99, ms |\n|---|---|---|---|---|\n'
	for n in 1 2 4 8; do
		# shellcheck disable=SC2086
		${RUN:-} "$KVFERRY" demo --rooms 64 --layers 8 --decode-instances "$n" --provider tcp |
			awk -v n="$n" '/ rooms +moved +seconds/ { getline; printf "| %d | %s | %s | %s | %s |\n", n, $4, $5, $6, $8 }'
	done
}

for section in ${*:-limits tcp strided shm connections plan rooms large engines peers}; do
	case $section in
	limits | tcp | strided | shm | connections | rooms | large | engines | peers) "$section" ;;
	plan) plan_tables ;;
	*)
		echo "unknown section $section" >&2
		exit 1
		;;
	esac
done

# Functions for the scripts that CI runs: they record results for its summary, and install Debian packages.
# shellcheck shell=bash

# record OUTCOME SUITE TEST [DETAIL] adds a line to the results, if .ci/run collects them. scripts/testsummary reads them.
record() {
	local detail=${4:-}
	printf '%s\t%s\t%s\t%s\n' "$1" "$2" "$3" "${detail//$'\n'/ }" >>"${KVFERRY_TEST_RESULTS:-/dev/null}"
}

# skip SUITE TEST REASON prints and records that a check cannot run here.
skip() {
	echo "$1 $2 skipped: $3"
	record skipped "$@"
}

# debian_answers reports whether a small package can be downloaded. apt-get update succeeds even without a network.
debian_answers() {
	local folder status=0
	folder=$(mktemp -d)
	(cd "$folder" && apt-get -qq download hostname) >/dev/null 2>&1 || status=1
	rm -rf "$folder"
	return $status
}

# debian_install PACKAGE... installs the missing packages. It fails if they cannot be installed although the registry
# answers. If this machine cannot install any package, it succeeds and sets $unavailable to the reason.
debian_install() {
	local log
	unavailable=
	if dpkg -s "$@" >/dev/null 2>&1; then
		return 0
	elif [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
		unavailable="installing $* needs root and apt-get"
		return 0
	fi
	apt-get update >/dev/null 2>&1 || true # one broken source must not stop the others
	if log=$(DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@" 2>&1); then
		return 0
	elif debian_answers; then
		printf '%s\n%s cannot be installed, although the registry answers\n' "$log" "$*"
		return 1
	fi
	unavailable="no registry answers for $*: ${log##*$'\n'}"
}

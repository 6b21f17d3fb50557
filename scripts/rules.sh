#!/bin/sh
# Writes the alert rules as a PrometheusRule. kustomize cannot include a plain file, so the component has this copy.
# With --check, it only compares.
set -eu
cd "$(dirname "$0")/.."
copy=examples/deploy/component/rules.yaml

rules() {
	cat <<END
# Generated from examples/monitoring/alerts.yml by "make generate".
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kvferry
spec:
END
	sed 's/^./  &/' examples/monitoring/alerts.yml
}

if [ "${1:-}" = --check ]; then
	rules | diff - $copy
else
	rules >$copy
fi

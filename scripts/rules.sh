#!/bin/sh
# Prints the alert rules as a PrometheusRule. kustomize cannot include a plain file, so the component has this copy.
cat <<END
# Generated from examples/monitoring/alerts.yml by "make generate".
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kvferry
spec:
END
sed 's/^./  &/' "$(dirname "$0")/../examples/monitoring/alerts.yml"

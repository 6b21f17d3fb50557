// Package status defines what a running node reports: the JSON of its HTTP API. The commands, the web page
// and routers read this JSON. The package is pure. Durations are in seconds. Times come from the clock of
// the node that reports them, so only times of the same node can be compared exactly.
package status

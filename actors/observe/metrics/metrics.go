// Package metrics exports a node's state in the Prometheus format. docs/reference.md lists the metrics.
//
// Label values come from fixed lists, or name the engines and pairs that exist at the time of the scrape.
// None comes from a request, and none outlives its instance.
package metrics

import (
	"context"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"kvferry/actors/observe/status"
)

const (
	// stateWait is how long a scrape waits for the actors. It is well below Prometheus's default timeout
	// of 10 s, so that a stuck node still delivers its counters.
	stateWait = 2 * time.Second

	// scrapesMost limits concurrent scrapes, because each one interrupts every engine's actor.
	scrapesMost = 8
)

// State is what a scrape reads from the node.
type State struct {
	status.Node
	Responsive   bool // the actors answered; otherwise Engines and Pairs are empty
	Members      int
	GossipHealth int
}

// Handler serves the metrics of one node from a registry of its own. read must return when its context ends.
func Handler(rooms *Rooms, read func(context.Context) State) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(stateCollector(read), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(prometheus.Gatherers{rooms.registry, registry}, promhttp.HandlerOpts{MaxRequestsInFlight: scrapesMost})
}

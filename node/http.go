package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"kvferry/messages"
	"kvferry/pairing"
)

const (
	httpReadWait = 5 * time.Second // to read a whole request; requests have no body
	httpIdle     = time.Minute     // between two requests on one connection
)

// listenHTTP starts the HTTP server if Config.HTTP is set.
func (n *Node) listenHTTP() error {
	if n.config.HTTP == "" {
		return nil
	}
	l, err := net.Listen("tcp", n.config.HTTP)
	if err != nil {
		return fmt.Errorf("http: %w", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /query", n.serveQuery)
	n.web = &http.Server{
		Addr: l.Addr().String(), Handler: mux, ReadTimeout: httpReadWait, IdleTimeout: httpIdle, MaxHeaderBytes: 16 << 10,
		ErrorLog: log.New(io.Discard, "", 0), // would only report clients that use another protocol
	}
	go func() {
		if err := n.web.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			n.env.Log.Error("serving HTTP failed", zap.Error(err))
		}
	}()
	n.env.Log.Info("serving HTTP", zap.String("address", n.web.Addr))
	return nil
}

// HTTPAddress returns the host:port on which the node serves HTTP, or "" if it serves none.
func (n *Node) HTTPAddress() string {
	if n.web == nil {
		return ""
	}
	return n.web.Addr
}

// queryEntry describes one data-parallel rank in the response to GET /query. Routers written for
// Mooncake send a request to prefill and decode at the same time, and pass EngineID to decode.
type queryEntry struct {
	EngineID string   `json:"engine_id"`
	Workers  struct{} `json:"worker_addr"` // always empty: nodes find each other through gossip
}

// serveQuery responds with the prefill instances of this node.
func (n *Node) serveQuery(w http.ResponseWriter, r *http.Request) {
	status, err := n.Status(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	ranks, err := prefillRanks(status.Engines)
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(ranks) // the client may have disconnected
}

// prefillRanks returns this node's prefill instances by data-parallel rank. vLLM attaches each rank
// as a separate instance named <name>_dp<rank>, so that suffix overrides the engine's own rank.
func prefillRanks(engines []pairing.EngineStatus) (map[string]queryEntry, error) {
	ranks := map[string]queryEntry{}
	for _, e := range engines {
		if !e.Local || e.Role != messages.Role_ROLE_PREFILL || e.State != pairing.Enrolled {
			continue
		}
		rank := strconv.FormatUint(uint64(e.Engine.Rank.DP), 10)
		if at := strings.LastIndex(e.Engine.Instance, "_dp"); at >= 0 {
			if _, err := strconv.ParseUint(e.Engine.Instance[at+3:], 10, 16); err == nil {
				rank = e.Engine.Instance[at+3:]
			}
		}
		if other, ok := ranks[rank]; ok && other.EngineID != e.Engine.Instance {
			return nil, fmt.Errorf("this node has two prefill servers, %s and %s, and /query can describe only one: run a separate node for each", other.EngineID, e.Engine.Instance)
		}
		ranks[rank] = queryEntry{EngineID: e.Engine.Instance}
	}
	return ranks, nil
}

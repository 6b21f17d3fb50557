package status

import "time"

// Cluster merges the reports of all nodes.
type Cluster struct {
	Name    string    `json:"name"`
	Self    string    `json:"self"` // the node that answers
	Members []Member  `json:"members"`
	Engines []Engine  `json:"engines"`
	Pairs   []Pair    `json:"pairs"` // each room and byte is counted once
	Missing []Missing `json:"missing,omitempty"`
	Hidden  string    `json:"hidden,omitempty"` // see Rooms
}

// Member is a node that gossip knows, or has recently declared dead.
type Member struct {
	Name          string    `json:"name"`
	Gossip        string    `json:"gossip"` // host:port
	State         string    `json:"state"`  // "alive", "draining", "unreachable" or "dead"
	Died          time.Time `json:"died,omitzero"`
	UptimeSeconds float64   `json:"uptime_seconds"`
	Engines       int       `json:"engines"`
	Protocol      uint32    `json:"protocol"` // the newest version that it speaks
	Build         Build     `json:"build,omitzero"`
	Unjoined      []string  `json:"unjoined,omitempty"`      // see Node
	EngineSocket  string    `json:"engine_socket,omitempty"` // see Node
}

// Drain reports the progress of a drain.
type Drain struct {
	Node    string  `json:"node"`
	Rooms   int     `json:"rooms"`   // still open
	Aborted int     `json:"aborted"` // at the time limit
	Seconds float64 `json:"seconds"`
	Done    bool    `json:"done"`
}

// Joined answers a request to join other nodes.
type Joined struct {
	Contacted int      `json:"contacted"`
	Errors    []string `json:"errors,omitempty"`
}

// Forgotten lists the lost servers and the dead nodes that a command has made the cluster forget.
type Forgotten struct {
	Servers []string  `json:"servers,omitempty"`
	Nodes   []string  `json:"nodes,omitempty"`
	Missing []Missing `json:"missing,omitempty"`
}

// Check is one result of a preflight.
type Check struct {
	Kind     string  `json:"kind"` // "fit" for two instances, "data" for two nodes, "node" for one node
	From     string  `json:"from"`
	To       string  `json:"to,omitempty"`
	OK       bool    `json:"ok"`
	Why      string  `json:"why,omitempty"`
	Provider string  `json:"provider,omitempty"`
	Bytes    uint64  `json:"bytes,omitempty"`
	Seconds  float64 `json:"seconds,omitempty"`
	Total    int     `json:"total"` // the number of checks in this preflight
}

// Error is the body of every failed request to the API.
type Error struct {
	Error string `json:"error"`
}

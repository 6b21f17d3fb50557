package status

// Routes lists, for routers, the pairs of instances that can serve a request.
type Routes struct {
	// Revision is a hash of the instances and pairs, without their load. It does not depend on the node
	// that answers, so it stays valid when a router reconnects to another node or to a restarted one.
	Revision  string     `json:"revision"`
	Instances []Instance `json:"instances"`
	Pairs     []Route    `json:"pairs"`
	Missing   []Missing  `json:"missing,omitempty"`
}

// Instance is one prefill or decode server.
type Instance struct {
	Name          string   `json:"name"`
	Role          string   `json:"role"`
	Model         string   `json:"model"`
	ModelRevision string   `json:"model_revision,omitempty"`
	SameServer    string   `json:"same_server,omitempty"` // see Engine
	Addresses     []string `json:"addresses,omitempty"`
	Nodes         []string `json:"nodes"`
	Engines       int      `json:"engines"` // in service, on nodes that answer
	Draining      bool     `json:"draining"`
	Load          Load     `json:"load"` // each figure is the highest among the engines
}

// Route is the readiness of a Pair.
type Route struct {
	Prefill        string   `json:"prefill"`
	Decode         string   `json:"decode"`
	Ready          bool     `json:"ready"`
	State          string   `json:"state"`
	Why            []string `json:"why,omitempty"`
	PrefillEngines Count    `json:"prefill_engines"`
	DecodeEngines  Count    `json:"decode_engines"`
	// Rosters identifies the engines of both instances. It changes when one of them restarts.
	Rosters string `json:"rosters,omitempty"`
}

// Loads is the load of each instance of one revision of Routes.
type Loads struct {
	Revision string          `json:"revision"`
	Load     map[string]Load `json:"load"` // by instance
}

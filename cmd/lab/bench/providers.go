package bench

import (
	"fmt"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/shm"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// Providers lists the providers that can be measured. mem runs within one process, and verbs needs
// RDMA devices.
var Providers = []string{"tcp", "shm", "mem", "verbs"}

// openProvider opens a provider that works between processes.
func openProvider(o request) (rdma.Provider, error) {
	switch o.Provider {
	case "tcp":
		setting, err := o.TLS.setting()
		if err != nil {
			return nil, err
		}
		return opened(tcp.Listen(tcp.Config{Bind: "127.0.0.1:0", Connections: o.Connections, TLS: setting}))
	case "shm":
		return opened(shm.Listen(shm.Config{}))
	case "verbs":
		return opened(verbs.Listen(verbs.Config{Bind: "127.0.0.1:0", QueuePairs: o.Connections}))
	}
	return nil, fmt.Errorf("provider is %q, want tcp, shm or verbs", o.Provider)
}

// opened converts a constructor's result. On an error it returns a nil interface, not a typed nil.
func opened[P rdma.Provider](p P, err error) (rdma.Provider, error) {
	if err != nil {
		return nil, err
	}
	return p, nil
}

package cluster

import (
	"fmt"
	"log"

	"github.com/hashicorp/memberlist"
)

// portTries limits the search for a port that is free for both UDP and TCP.
const portTries = 10

// listen opens the gossip port. If memberlist chose a free port itself, it would override the advertised
// port.
func (e endpoint) listen(log *log.Logger) (*memberlist.NetTransport, error) {
	tries := 1
	if e.bindPort == 0 {
		tries = portTries
	}
	var err error
	for range tries {
		var l *memberlist.NetTransport
		l, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{e.bind.String()}, BindPort: e.bindPort, Logger: log})
		if err == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("cluster: bind: gossip port: %w", err)
}

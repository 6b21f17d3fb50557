package node

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/transport/rdma"
)

// checkRemoting returns an error if a host program's system has no address that peers could dial.
func checkRemoting(system *actor.ActorSystem) error {
	if _, _, err := net.SplitHostPort(system.Address()); err != nil {
		return fmt.Errorf("Embed.System: got a system with the address %q, want one whose remoting has been started", system.Address())
	}
	return nil
}

// checkPeerPrefix returns an error if the system runs package remoting, and that drops all messages for the node.
// Such a node still gossips, but its engines could never pair.
func checkPeerPrefix(system *actor.ActorSystem, names actors.Names) error {
	for _, resolve := range system.ProcessRegistry.RemoteHandlers {
		process, _ := resolve(system.NewLocalPID(names.Root()))
		if own, ok := process.(interface{ PeerPrefix() string }); ok && !strings.HasPrefix(names.PeerPrefix(), own.PeerPrefix()) {
			return fmt.Errorf("remoting.Config.PeerPrefix: got %q, want %q, because Embed.Prefix is %q", own.PeerPrefix(), names.PeerPrefix(), names.Root())
		}
	}
	return nil
}

// rootsProviders has the []rdma.Provider of each running node, by its rootKey.
var rootsProviders sync.Map

type rootKey struct {
	system *actor.ActorSystem
	name   string
}

func (n *Node) rootKey() rootKey { return rootKey{n.env.System, n.env.Names.Root()} }

// withoutShared leaves out the providers of the node that already has this one's root. A program that
// starts one config twice gives both nodes the same.
func (n *Node) withoutShared(providers []rdma.Provider) []rdma.Provider {
	found, _ := rootsProviders.Load(n.rootKey())
	running, _ := found.([]rdma.Provider)
	return slices.DeleteFunc(slices.Clone(providers), func(p rdma.Provider) bool {
		return slices.ContainsFunc(running, func(r rdma.Provider) bool { return bytes.Equal(r.Endpoint(), p.Endpoint()) })
	})
}

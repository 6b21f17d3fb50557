package node

import (
	"fmt"
	"net"
	"reflect"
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

// providerOwners has the running *Node of each provider, by its identity. A copy of a config has the providers of the original.
var providerOwners sync.Map

// ownProviders makes the node the owner of its providers, or fails if another node has one. A node that took such a
// provider would steal the other's events, and close it.
func (n *Node) ownProviders(providers []rdma.Provider) error {
	for i, p := range providers {
		owner, _ := providerOwners.LoadOrStore(identity(p, n.env.System), n)
		if owner != n {
			return fmt.Errorf("Embed.Providers[%d]: got a provider of the running node %s, want new providers for each node, and a new Embed.System if it is set",
				i, owner.(*Node).self.Name)
		}
	}
	return nil
}

// identity returns a map key for a provider. If == cannot compare the provider, its endpoint stands for it. That is
// unique only within one system, because simulated networks reuse their addresses.
func identity(p rdma.Provider, system *actor.ActorSystem) any {
	if reflect.ValueOf(p).Comparable() {
		return p
	}
	return struct {
		system   *actor.ActorSystem
		endpoint string
	}{system, string(p.Endpoint())}
}

func (n *Node) disownProviders() {
	for p := range providerOwners.Range {
		providerOwners.CompareAndDelete(p, n)
	}
}

package security

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors/peers"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/remoting"
)

// program returns an actor system whose remoting has no TLS.
func (f *fixture) program() *actor.ActorSystem {
	system := remoting.NewSystem(nil)
	remote, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0"}, nil)
	f.check(err)
	f.Cleanup(func() { remote.Close() })
	return system
}

// checkGoodbyeIsIgnored sends a port a goodbye in the name of node a, without the key, and checks that it ends no link.
func (f *fixture) checkGoodbyeIsIgnored(client *actor.ActorSystem, address string, to member) {
	f.Helper()
	client.Root.Send(actor.NewPID(address, "kvferry/peers/"+peers.Name(f.a.Self())), &messages.Envelope{
		From: f.a.Self().Ref(), To: to.Self().Ref(), Version: messages.ProtocolVersion, Number: 1 << 50,
		Body: &messages.Envelope_Bye{Bye: &messages.Bye{Reason: "a client without the key"}},
	})
	time.Sleep(500 * time.Millisecond) // nothing shows that a message was ignored
	f.healthy()
	if all := fmt.Sprint(to.logs.All()); strings.Contains(all, "a client without the key") || to.logged("link lost") > 0 {
		f.Errorf("the goodbye has ended a link: %s", all)
	}
}

func TestANodeInAProgramsActorSystemOpensNoPlainPort(t *testing.T) {
	f := secured(t, keyAlone)
	config := f.config("keys/c", keyAlone)
	config.Embed.System = f.program()
	embedded := f.start(config)
	f.d = f.attach(embedded, "embedded")
	f.healthy()
	for _, m := range []member{f.a, embedded} {
		if got := f.reaches(nil, m); got != "" || m.logged(plainOpens) > 0 {
			t.Errorf("%s: plain text reaches %q, and the log is %v", m.Self(), got, m.logs.All())
		}
		f.check(f.kvferry("preflight --address " + m.HTTPAddress())) // it asks all nodes
		isProgram := func(one node.Member) bool { return one.Name == "c" && one.Address == config.Embed.System.Address() }
		if !slices.ContainsFunc(m.Members(), isProgram) {
			t.Errorf("%s: got the members %+v, want c at its program's address", m.Self(), m.Members())
		}
	}
	client := f.program()
	f.checkGoodbyeIsIgnored(client, config.Embed.System.Address(), embedded)
}

func TestAProgramsActorSystemNeedsNoRemoting(t *testing.T) {
	for name, options := range map[string][]func(*node.Config){"a key": {keyAlone}, "certificates": nil} {
		t.Run(name, func(t *testing.T) {
			f := secured(t, options...)
			config := f.config("keys/c", options...)
			config.Embed.System = remoting.NewSystem(nil)
			embedded := f.start(config)
			f.d = f.attach(embedded, "embedded")
			f.healthy()
			if got := f.reaches(nil, embedded); got != "" {
				t.Errorf("plain text reaches %q", got)
			}
		})
	}
}

func TestAnEmbeddedNodeTakesNoOtherPortThanItsOwn(t *testing.T) {
	f := secured(t, keyAlone)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	f.check(err)
	defer taken.Close()
	config := f.config("keys/c", keyAlone)
	config.Embed.System = f.program()
	config.Bind, config.ActorPort = "127.0.0.1:0", taken.Addr().(*net.TCPAddr).Port
	if _, err := node.Start(f.ctx, config); !strings.Contains(fmt.Sprint(err), "actor port: ") {
		t.Errorf("got %v, want an error for the actor port", err)
	}
}

func TestPlainConnectionsServeOnlyTheMemberThatNeedsThem(t *testing.T) {
	f := secured(t, keyAlone)
	config := f.config("keys/c", keyAlone)
	config.Embed.System = f.program()
	config.ActorPort = int(netip.MustParseAddrPort(config.Embed.System.Address()).Port())
	embedded, ordinary := f.start(config), f.d
	f.d = f.attach(embedded, "embedded")
	f.healthy()
	warnings := fmt.Sprint(f.a.logs.FilterMessageSnippet(plainOpens).FilterLevelExact(zap.WarnLevel).All())
	for _, want := range []string{embedded.Self().String(), "any client can do whatever that member can", "To end this"} {
		if !strings.Contains(warnings, want) {
			t.Errorf("got the warnings %s, want one with %q", warnings, want)
		}
	}
	if got := f.reaches(nil, f.a); got != "actors" {
		t.Errorf("plain text reaches %q, want only the actors", got)
	}
	for _, m := range []member{f.a, embedded} {
		f.check(f.kvferry("preflight --address " + m.HTTPAddress())) // it asks all nodes
	}
	f.d = ordinary
	f.healthy()
	stranger := f.program()
	for _, client := range []*actor.ActorSystem{stranger, config.Embed.System} {
		f.checkGoodbyeIsIgnored(client, f.b.actorAddress(), f.b)
	}

	f.check(embedded.Close(f.ctx))
	embedded = f.start(config) // another incarnation at the same address
	f.d = f.attach(embedded, "restarted")
	f.healthy()

	f.check(embedded.Close(f.ctx))
	f.eventually("the port to close", func() bool { return f.a.logged(plainCloses) == f.a.logged(plainOpens) })
	if got := f.reaches(nil, f.a); got != "" {
		t.Errorf("after the member has left, plain text reaches %q", got)
	}
	f.d = ordinary
	f.healthy()
}

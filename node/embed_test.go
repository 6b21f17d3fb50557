package node

import (
	"fmt"
	"strings"
	"testing"

	"kvferry/node/remoting"
)

func TestMistakesInEmbeddingNameTheirField(t *testing.T) {
	system := remoting.NewSystem(nil)
	config := Config{Bind: "127.0.0.1:0", Embed: Embed{System: system}}
	refused := func(want string) {
		t.Helper()
		_, err := StartDecode(t.Context(), config, EngineConfig{Model: "llama-3.1-8b", Pages: 1})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Fatalf("got %v, want %s", err, want)
		}
	}
	refused(`Embed.System: got a system with the address "nonhost", want one whose remoting has been started`)

	remote, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0", PeerPrefix: "mine/peers/"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()
	config.Embed.Prefix = "other"
	refused(`remoting.Config.PeerPrefix: got "mine/peers/", want "other/peers/", because Embed.Prefix is "other"`)

	config.Embed.Prefix = "mine"
	first, err := Start(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close(t.Context())
	refused("Embed.System: got a system that already has a node")
	if _, err := first.Status(t.Context()); err != nil {
		t.Errorf("the second node has disturbed the first: %v", err)
	}
}

package node

import (
	"context"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/cluster"
	"kvferry/internal/observe/status"
	"kvferry/internal/web/survey"
	"kvferry/node/remoting"
)

func TestANodeWithoutQueriesIsOldAndNotUnreachable(t *testing.T) {
	n, err := Start(t.Context(), Config{Name: "new", Bind: "127.0.0.1:0", Providers: []string{"tcp"}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(context.Background())
	system := remoting.NewSystem(zap.NewNop())
	defer system.Shutdown()
	port, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0", PeerPrefix: n.env.Names.PeerPrefix()}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	old, err := cluster.Start(t.Context(), cluster.Config{
		Name: "old", Address: port.Address(), Bind: "127.0.0.1:0", Seeds: []string{n.GossipAddress()}, Label: n.config.Cluster, VersionMax: 1,
	}, func(cluster.Event) {})
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	await := func(state string) (c status.Cluster) {
		for end := time.Now().Add(30 * time.Second); len(c.Members) < 2 || c.Members[1].State != state; time.Sleep(10 * time.Millisecond) {
			if c, err = n.survey.Cluster(""); err != nil || time.Now().After(end) {
				t.Fatalf("got %+v and %v, want a member that is %s", c, err, state)
			}
		}
		return c
	}
	if c := await("old"); c.Missing[len(c.Missing)-1].Why != survey.ErrTooOld.Error() {
		t.Errorf("got %+v, want the old node with the remedy", c.Missing)
	}
	_ = port.Close()
	await("unreachable")
}

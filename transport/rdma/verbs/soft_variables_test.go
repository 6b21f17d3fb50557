package verbs_test

import (
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/node"
	"kvferry/transport/rdma/verbs"
)

func TestANodeWarnsWhereOtherLibrariesDiffer(t *testing.T) {
	t.Setenv("NCCL_IB_HCA", "^a1")
	t.Setenv("MC_IB_TC", "160")
	t.Setenv("NCCL_IB_TC", "96")
	core, logs := observer.New(zap.WarnLevel)
	n, err := node.Start(t.Context(), node.Config{Name: "a", Bind: "127.0.0.1:0", Providers: []string{"verbs"}, Verbs: verbs.SoftConfig(t), Log: zap.New(core)})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	var got string
	for _, entry := range logs.FilterMessageSnippet("another library").All() {
		got += entry.ContextMap()["why"].(string) + "\n"
	}
	if !strings.Contains(got, "set rdma-device to a0:1\n") || !strings.Contains(got, "set rdma-traffic-class to 160\n") || strings.Contains(got, "NCCL_IB_TC") {
		t.Errorf("got these warnings:\n%s", got)
	}
}

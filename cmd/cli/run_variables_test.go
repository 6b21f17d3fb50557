package cli

import (
	"strings"
	"testing"
)

func TestRunLogsTheVariableThatASettingFollows(t *testing.T) {
	p := supervise(t, "", []string{"MORI_RDMA_TC=96", "UCX_IB_SL=0"}, "run", "--bind=127.0.0.1:0", "--providers=tcp", "--log-json")
	p.httpAddress(t)
	for _, want := range []string{`"rdma-traffic-class","value":96,"source":"MORI_RDMA_TC"`, `"rdma-service-level","value":0,"source":"UCX_IB_SL"`} {
		if !strings.Contains(p.log.String(), want) {
			t.Errorf("no %s in\n%s", want, &p.log)
		}
	}
}

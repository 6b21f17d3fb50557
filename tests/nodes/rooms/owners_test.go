package rooms

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// The test runs itself again as the other process, with the memory as descriptor 3.
func TestMemoryHasOneOwnerAmongProcesses(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		m, layout := w.Start("a", "10.0.0.1"), harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
		if os.Getenv("OTHER_PROCESS") != "" {
			memory, err := rdma.MapMemory("inherited", os.NewFile(3, "memory"))
			if err == nil {
				_, err = m.AttachDecode(w.Ctx(time.Minute), node.EngineConfig{Instance: "other", Layout: layout, Memory: []*rdma.Memory{memory}})
			}
			fmt.Println("attach:", err)
			return
		}
		owner := w.AttachInstance("d", layout, false, m)[0]
		otherGets := func(want string) {
			t.Helper()
			other := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
			other.Env, other.ExtraFiles = append(os.Environ(), "OTHER_PROCESS=1"), []*os.File{owner.Memory[0].File()}
			if out, err := other.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
				t.Fatalf("the other process: got %v, %s; want %q", err, out, want)
			}
		}
		again := node.EngineConfig{Instance: "again", Layout: layout, Memory: owner.Memory}
		otherGets("belong to an engine in another process")
		if _, err := m.AttachDecode(w.Ctx(time.Minute), again); err == nil {
			t.Fatal("a second engine got the memory")
		}
		otherGets("belong to an engine in another process") // the refusal has not released the owner's lock
		if err := owner.Decode.Detach(w.Ctx(time.Minute)); err != nil {
			t.Fatal(err)
		}
		otherGets("attach: <nil>")
		if _, err := m.AttachDecode(w.Ctx(time.Minute), again); err != nil {
			t.Errorf("after the other process has exited: %v", err)
		}
	})
}

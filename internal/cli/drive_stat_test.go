package cli

import (
	"encoding/json"
	"testing"
	"time"
)

// A node tells what its process holds, and of a byte that was written outside of rooms.
func TestStatSeesAByteOutsideOfRooms(t *testing.T) {
	deployment, err := parseShort("--decode", "tp=1", "qwen3-30b-a3b")
	if err != nil {
		t.Fatal(err)
	}
	for i := range deployment.Model.Components {
		deployment.Model.Components[i].Layers = []int{0}
	}
	deployment.MetaRows, deployment.MetaRowBytes = 4, demoMetaBytes
	cluster := newFakeCluster()
	p, err := (&fakeLauncher{cluster: cluster}).start("n", "")
	if err != nil {
		t.Fatal(err)
	}
	defer p.kill()
	in, out := json.NewEncoder(p.input()), json.NewDecoder(p.output())
	answer := func(want string) (e driveEvent) {
		t.Helper()
		if err := out.Decode(&e); err != nil || e.Event != want {
			t.Fatalf("got %+v, %v, want %s", e, err, want)
		}
		return e
	}
	ask := func(c *driveCommand, want string) driveEvent {
		t.Helper()
		if err := in.Encode(c); err != nil {
			t.Fatal(err)
		}
		return answer(want)
	}
	answer(eventReady)
	ask(&driveCommand{Op: opAttach, Role: "decode", Instance: "d", Deployment: deployment, Pages: 8, Wait: time.Minute}, eventAttached)
	e := ask(&driveCommand{Op: opStat}, eventStat)
	if e.Goroutines == 0 || e.Heap == 0 || e.Members != 1 || e.Open != 0 || e.WrongBytes != 0 {
		t.Errorf("got %+v", e)
	}
	cluster.engines["d"][0].config.Memory[0].Bytes()[100]++
	if e = ask(&driveCommand{Op: opStat}, eventStat); e.WrongBytes != 1 || e.FirstWrong == "" {
		t.Errorf("after one byte: %+v", e)
	}
}

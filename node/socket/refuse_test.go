package socket_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"kvferry/internal/kernel"
	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

func TestARefusalHasEveryReasonAtOnce(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := prefillEngine(t)
	layout := *a.Layout
	layout.Model.Components = append([]kv.Component(nil), layout.Model.Components...)
	layout.Model.Components[1].DType = 99
	layout.Engines = []kv.Engine{layout.Engines[0]}
	layout.Engines[0].Shards = append([]kv.Shard(nil), layout.Engines[0].Shards...)
	layout.Engines[0].Shards[0].Heads.High = 3
	a.Layout = &layout
	a.Instance, a.ValueBytes, a.Addresses = "no/name", 1<<20, []string{"10.0.0.1"}
	got := refusal(t, path, a)
	for _, want := range []string{"no/name", "1048576", "at most 196608", `"10.0.0.1"`, "host:port", "dtype 99", "[0,3)"} {
		if !strings.Contains(got, want) {
			t.Errorf("the refusal does not name %s: %s", want, got)
		}
	}
	closeServer(t, s)
}

func TestTheEngineLearnsWhyTheNodeRefusedIt(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{&socket.RefusedError{Reasons: []socket.Reason{{Field: "instance", Text: "p0 is there twice"}}}, "p0 is there twice"},
		{errors.New("the node is full"), "the node is full"},
	} {
		h := newHost()
		h.fail = c.err
		path, s := listen(t, h)
		if got := refusal(t, path, prefillEngine(t)); !strings.Contains(got, c.want) {
			t.Errorf("the engine got %q, want %q", got, c.want)
		}
		closeServer(t, s)
	}
}

// The node closes and unmaps an engine's files however the attachment ends.
func TestRefusedEnginesLeaveNothingBehind(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	shrinks, err := kernel.Memfd("shrinks")
	if err != nil {
		t.Fatal(err)
	}
	file := os.NewFile(uintptr(shrinks), "shrinks")
	defer file.Close()
	good := newMemory(t, 4096).File()
	before := descriptors(t)
	attach := func(change func(*api.Attach)) *api.ToNode {
		a := &api.Attach{Version: 1, Role: api.Role_ROLE_PREFILL, Instance: "p0", Regions: []uint64{4096}}
		change(a)
		return &api.ToNode{Body: &api.ToNode_Attach{Attach: a}}
	}
	for _, c := range []struct {
		name, want string
		m          *api.ToNode
		files      []*os.File
	}{
		{"another version", "version is 2, want 1", attach(func(a *api.Attach) { a.Version = 2 }), []*os.File{good}},
		{"more descriptors than regions", "1 lengths and 2 descriptors", attach(func(*api.Attach) {}), []*os.File{good, good}},
		{"no descriptor", "1 lengths and 0 descriptors", attach(func(*api.Attach) {}), nil},
		{"memory that can shrink", "F_SEAL_SHRINK", attach(func(*api.Attach) {}), []*os.File{file}},
		{"a device for no region", "devices[0].region is 1, want an index into the 1 regions", attach(devices(&api.Device{Region: 1})), []*os.File{good}},
		{"two devices for one region", "devices[1].region is 0", attach(devices(&api.Device{}, &api.Device{})), []*os.File{good}},
		{"an invalid PCI address", `devices[0].pci is "gpu0"`, attach(devices(&api.Device{Pci: "gpu0"})), []*os.File{good}},
		{"a device's offset and address with different page alignment", "want the same", attach(devices(&api.Device{Offset: 1})), []*os.File{good}},
		{"memory of another length", "a memfd of 4096 bytes, want the 8192", attach(func(a *api.Attach) { a.Regions[0] = 8192 }), []*os.File{good}},
		{"more descriptors than any engine has", "at most 2049", attach(func(*api.Attach) {}), repeated(good, 2500)},
		{"a call before attach", "want attach", &api.ToNode{Body: &api.ToNode_Open{Open: &api.Open{Handle: 1}}}, []*os.File{good}},
		{"nothing", "want attach", &api.ToNode{}, nil},
	} {
		conn := rawDial(t, path)
		m := c.m
		if len(c.files) > 1000 { // a message needs one byte for each group of descriptors
			m.GetAttach().Software = strings.Repeat("x", 100)
		}
		_ = socket.WriteFrame(conn, m, c.files...)
		answer := &api.ToEngine{}
		if _, err := socket.NewFrameReader(conn, socket.NotificationBytesMax).Read(answer, 0); err != nil {
			t.Errorf("%s: no answer: %v", c.name, err)
		}
		text := ""
		for _, r := range answer.GetRefused().GetReasons() {
			text += r.GetText() + "; "
		}
		if !strings.Contains(text, c.want) {
			t.Errorf("%s: refused with %q, want %q", c.name, text, c.want)
		}
		conn.Close()
	}
	eventually(t, "all descriptors are closed", func() bool { return descriptors(t) == before })
	closeServer(t, s)
	if n := mapped(t); n != 1 {
		t.Errorf("the engine's memory is mapped %d times, want once, by the engine", n)
	}
}

func repeated(f *os.File, n int) []*os.File {
	out := make([]*os.File, n)
	for i := range out {
		out[i] = f
	}
	return out
}

func devices(all ...*api.Device) func(*api.Attach) {
	return func(a *api.Attach) { a.Devices = all }
}

func TestAnInvalidRingOrAnUnknownFeatureIsRefusedByName(t *testing.T) {
	ring := func(slots uint32, bytes uint64) *api.Attach {
		return &api.Attach{Version: 1, Ring: &api.Ring{Slots: slots, SlotBytes: bytes}}
	}
	exported := func(tensorIn uint32, regions ...uint64) *api.Attach {
		a := ring(2, 4096)
		a.Regions, a.Devices = regions, []*api.Device{{Region: 0}, {Region: 1}}
		a.Tensors = []*api.Tensor{{Layers: []*api.Layer{{Region: tensorIn}}}}
		return a
	}
	file := newMemory(t, 8192).File()
	three := []*os.File{file, file, file}
	for want, c := range map[string]struct {
		attach *api.Attach
		files  []*os.File
	}{
		"ring.slot_bytes is 4090, want a multiple of 16":      {ring(2, 4090), []*os.File{file}},
		"ring.slots is 1, want 2 to 1024":                     {ring(1, 8192), []*os.File{file}},
		"is a memfd of 8192 bytes, want 3 slots of 4096":      {ring(3, 4096), []*os.File{file}},
		"is 0 descriptors and 0 devices, want one descriptor": {ring(2, 4096), nil},
		"devices is 2, want none, or one for each of the 3":   {exported(0, 1, 1, 8192), three},
		"is 8191 bytes, want a probe of at least 8192":        {exported(0, 1, 8191), three},
		"regions[1] is a part of the cache, want a probe":     {exported(1, 1, 8192), three},
		`is "telepathy", want one of groups,`:                 {&api.Attach{Version: 1, Features: []string{"telepathy"}}, nil},
	} {
		if _, err := socket.ReadAttach(c.attach, c.files); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

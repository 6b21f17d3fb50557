package socket_test

import (
	"net"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
	"kvferry/node/socket/client"
)

// A field that either end drops would let unlike caches pair. python/tests/test_fields.py covers the Python client.
func TestEveryFieldOfAComponentCrossesTheSocket(t *testing.T) {
	local := []string{"Tensor", "Layout", "PageAlign"} // they only place bytes, and the tensors carry the result
	usual := kv.Component{Name: "k", Kind: kv.Paged, Layers: []int{0}, DType: kv.BF16}
	plain, used := sentComponent(t, usual), &api.Component{}
	for field := range reflect.TypeFor[kv.Component]().Fields() {
		if slices.Contains(local, field.Name) {
			continue
		}
		changed := usual
		change(t, reflect.ValueOf(&changed).Elem().FieldByIndex(field.Index))
		sent := sentComponent(t, changed)
		proto.Merge(used, sent)
		if proto.Equal(sent, plain) {
			t.Errorf("%s is not sent: see proto/kvferry/engine/v1/engine.proto and node/socket/client/attach.go\n got %v\nwant %+v", field.Name, sent, changed)
		} else if got := socket.ReadComponent(sent); !reflect.DeepEqual(got, changed) {
			t.Errorf("%s is not read as it is sent: see node/socket/layout.go\nsent %v\n got %+v\nwant %+v", field.Name, sent, got, changed)
		}
	}
	fields := used.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); !used.ProtoReflect().Has(f) {
			t.Errorf("%s of engine.proto: got no field of kv.Component that sets it, want one: see kv/kv.go and node/socket/client/attach.go", f.Name())
		}
	}
}

// change gives v another value.
func change(t *testing.T, v reflect.Value) {
	switch {
	case v.CanInt():
		v.SetInt(2)
	case v.CanUint():
		v.SetUint(2)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("other")
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		change(t, v.Index(0))
	default:
		t.Fatalf("got a field of type %v, want a case for it here", v.Type())
	}
}

// sentComponent returns what the client writes to a socket for c.
func sentComponent(t *testing.T, c kv.Component) *api.Component {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	first := make(chan *api.ToNode, 1)
	go func() {
		m := &api.ToNode{}
		if conn, err := l.AcceptUnix(); err == nil {
			_, _ = socket.NewFrameReader(conn, 1<<20).Read(m, 0)
			first <- m
			conn.Close()
		}
	}()
	var a client.Attach
	a.Layout = &kv.Instance{Model: kv.Model{Components: []kv.Component{c}}}
	_, err = client.Dial(t.Context(), path, a) // it fails, because nobody answers
	if len(first) == 0 {
		t.Fatalf("got %v, want an Attach", err)
	}
	return (<-first).GetAttach().GetModel().GetComponents()[0]
}

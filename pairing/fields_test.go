package pairing

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"kvferry/kv"
	"kvferry/messages"
)

// A field that a description loses, or that nothing compares, would let unlike caches pair.
func TestEveryFieldOfAComponentIsSentHashedAndCompared(t *testing.T) {
	local := []string{"Tensor", "Layout", "PageAlign"} // they only place bytes, and the shards carry the result
	mayDiffer := []string{"Optional", "Unsplit", "Group"}
	for field := range reflect.TypeFor[kv.Component]().Fields() {
		if slices.Contains(local, field.Name) {
			continue
		}
		usual := kv.Component{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: 2, HeadBytes: 8, DType: kv.F16, RowTokens: 2}
		switch field.Name {
		case "Window", "Chunked":
			usual.Window = 32
		case "SlotRows":
			usual.Kind = kv.Slot
		}
		changed := usual
		change(t, reflect.ValueOf(&changed).Elem().FieldByIndex(field.Index))
		if !fits(usual, usual) || !fits(changed, changed) {
			t.Fatalf("%s: got %+v and %+v, want two valid components: add a case above", field.Name, usual, changed)
		}

		var p parser
		sent := p.model(&messages.Model{Id: "m", Components: []*messages.Component{describeComponent(&changed)}})
		if p.err != nil || !reflect.DeepEqual(sent, modelOf(changed)) {
			t.Errorf("%s is lost between nodes: see pairing/describe.go, parse.go and version.go\n got %+v, %v\nwant %+v", field.Name, sent.Components, p.err, changed)
		}
		a, b := &kv.Instance{Model: modelOf(usual)}, &kv.Instance{Model: modelOf(changed)}
		if bytes.Equal(a.AppendCanonical(nil), b.AppendCanonical(nil)) {
			t.Errorf("%s: got one hash for rosters that differ in it, want two: see kv/canonical.go", field.Name)
		}
		if got, want := fits(usual, changed), slices.Contains(mayDiffer, field.Name); got != want {
			t.Errorf("%s: sides that differ in it fit: got %v, want %v: see kv/match.go", field.Name, got, want)
		}
	}
}

// change gives v another value. It avoids 1, which several fields do not tell from 0.
func change(t *testing.T, v reflect.Value) {
	switch {
	case v.CanInt():
		v.SetInt(max(2, 2*v.Int()))
	case v.CanUint():
		v.SetUint(max(2, 2*v.Uint()))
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

func modelOf(c kv.Component) kv.Model { return kv.Model{ID: "m", Components: []kv.Component{c}} }

func fits(prefill, decode kv.Component) bool {
	of := func(c kv.Component) *kv.Deployment {
		return &kv.Deployment{Model: modelOf(c), TP: 1, PP: 1, DP: 1, PageTokens: 16, Layout: kv.NHD}
	}
	return kv.MatchDeployments(of(prefill), of(decode), 4, 4).Compatible()
}

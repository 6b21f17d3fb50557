package cluster

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/hashicorp/memberlist"
	"pgregory.net/rapid"
)

func TestSetKeysReplacesTheKeysWithoutDisturbingReaders(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ring := &memberlist.Keyring{}
		for range 5 {
			var keys [][]byte
			for _, b := range rapid.SliceOfNDistinct(rapid.ByteMax(4), 1, 4, rapid.ID).Draw(t, "keys") {
				keys = append(keys, bytes.Repeat([]byte{b}, 16))
			}
			read := ring.GetKeys()
			before := slices.Clone(read)
			if err := setKeys(ring, keys); err != nil || !bytes.Equal(ring.GetPrimaryKey(), keys[0]) || !reflect.DeepEqual(read, before) {
				t.Fatalf("%v; primary %v; a reader's list changed from %v to %v", err, ring.GetPrimaryKey(), before, read)
			}
			slices.SortFunc(keys, bytes.Compare)
			if got := slices.SortedFunc(slices.Values(ring.GetKeys()), bytes.Compare); !reflect.DeepEqual(got, keys) {
				t.Fatalf("got %v, want %v", got, keys)
			}
		}
	})
}

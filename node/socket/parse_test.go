package socket_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

// A message of two-byte parts would grow a hundredfold in memory.
func TestAMessageOfManyPartsIsRefusedBeforeItIsRead(t *testing.T) {
	for _, c := range []struct {
		parts int
		want  string // in the error
	}{{60_000, ""}, {70_000, "more than 65536 parts"}} {
		b, err := proto.Marshal(&api.ToNode{Body: &api.ToNode_Chunk{Chunk: &api.Chunk{Pages: make([]*api.Pages, c.parts)}}})
		if err != nil {
			t.Fatal(err)
		}
		err = socket.Parse(b, &api.ToNode{})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%d parts: %v, want %q", c.parts, err, c.want)
		}
	}
}

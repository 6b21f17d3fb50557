package rules

import (
	"os"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"

	"kvferry/node/socket/api"
)

// The Python package has the same engine socket schema as the Go code.
func TestPythonHasTheMessagesOfTheEngineSocket(t *testing.T) {
	b, err := os.ReadFile("../../python/kvferry/client/engine.desc")
	if err != nil {
		t.Fatal(err)
	}
	got := &descriptorpb.FileDescriptorSet{}
	if err := proto.Unmarshal(b, got); err != nil {
		t.Fatal(err)
	}
	want := protodesc.ToFileDescriptorProto(api.File_kvferry_engine_v1_engine_proto)
	if len(got.File) != 1 || !proto.Equal(got.File[0], want) {
		t.Error("python/kvferry/client/engine.desc does not match proto/kvferry/engine/v1/engine.proto: run scripts/protoc.sh")
	}
}

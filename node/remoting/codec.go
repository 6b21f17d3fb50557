package remoting

import (
	"fmt"

	"github.com/asynkron/protoactor-go/remote"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/proto" // registers the "proto" codec
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// fieldsMost limits the decoded fields of a frame. Each message of a batch has an envelope, a target, a
// sender and a type name, with up to 16 fields in all.
const fieldsMost = 32 * batch

// counting refuses a frame with too many fields before decoding it. An empty envelope takes two bytes on
// the wire, but a hundred in memory.
type counting struct{ encoding.CodecV2 }

// Unmarshal decodes a frame.
func (c counting) Unmarshal(data mem.BufferSlice, v any) error {
	frame, ok := v.(*remote.RemoteMessage)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	if fields(whole.ReadOnlyData(), frame.ProtoReflect().Descriptor(), fieldsMost) < 0 {
		return fmt.Errorf("remoting: a frame has more than %d fields", fieldsMost)
	}
	return c.CodecV2.Unmarshal(mem.BufferSlice{whole}, v)
}

// fields counts the fields of an encoded message, including nested ones. It returns the given limit minus
// that count, so a negative result means too many fields. Counting stops at malformed input, which the
// decoder reports later.
func fields(b []byte, m protoreflect.MessageDescriptor, most int) int {
	for len(b) > 0 && most >= 0 {
		number, kind, tag := protowire.ConsumeTag(b)
		if tag < 0 {
			return most
		}
		size := protowire.ConsumeFieldValue(number, kind, b[tag:])
		if size < 0 {
			return most
		}
		most--
		if f := m.Fields().ByNumber(number); f != nil && f.Message() != nil && kind == protowire.BytesType {
			inner, _ := protowire.ConsumeBytes(b[tag:])
			most = fields(inner, f.Message(), most)
		}
		b = b[tag+size:]
	}
	return most
}

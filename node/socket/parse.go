package socket

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// parse unmarshals a message, unless it has so many parts that it would use far more memory than b.
func parse(b []byte, m proto.Message) error {
	parts := 0
	if err := countParts(b, m.ProtoReflect().Descriptor(), &parts); err != nil {
		return err
	}
	return proto.Unmarshal(b, m)
}

// countParts counts the strings and nested messages in b, and fails beyond partsMax. The protocol has no
// recursive messages, so the depth is bounded.
func countParts(b []byte, d protoreflect.MessageDescriptor, parts *int) error {
	for len(b) > 0 {
		number, kind, n := protowire.ConsumeTag(b)
		if n < 0 {
			return protowire.ParseError(n)
		}
		b = b[n:]
		if kind != protowire.BytesType {
			if n = protowire.ConsumeFieldValue(number, kind, b); n < 0 {
				return protowire.ParseError(n)
			}
			b = b[n:]
			continue
		}
		value, n := protowire.ConsumeBytes(b)
		if n < 0 {
			return protowire.ParseError(n)
		}
		b = b[n:]
		*parts++
		if *parts > partsMax {
			return fmt.Errorf("a message of more than %d parts", partsMax)
		}
		if f := d.Fields().ByNumber(number); f != nil && f.Message() != nil {
			if err := countParts(value, f.Message(), parts); err != nil {
				return err
			}
		}
	}
	return nil
}

package messages

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// bodyOf returns the schema of a room message's body, which is its only oneof.
func bodyOf(room protoreflect.Message) protoreflect.OneofDescriptor {
	return room.Descriptor().Oneofs().Get(0)
}

// NewRoom wraps body in a Room message. It panics if body is not one of Room's body
// types.
func NewRoom(id RoomID, from, to Engine, body any) *Room {
	r := &Room{Room: id.Room, Attempt: id.Attempt, From: from.Ref(), To: to.Ref()}
	if b, ok := body.(proto.Message); ok {
		room, value := r.ProtoReflect(), b.ProtoReflect()
		fields, kind := bodyOf(room).Fields(), value.Descriptor()
		for i := range fields.Len() {
			if field := fields.Get(i); field.Message() == kind {
				room.Set(field, protoreflect.ValueOfMessage(value))
				return r
			}
		}
	}
	panic(fmt.Sprintf("messages: %T is not a body of a room message", body))
}

// Unwrap returns the body, or nil if the body is missing or unknown to this version.
func (r *Room) Unwrap() any {
	room := r.ProtoReflect()
	if field := room.WhichOneof(bodyOf(room)); field != nil {
		return room.Get(field).Message().Interface()
	}
	return nil
}

// ID returns the room and attempt of the message.
func (r *Room) ID() RoomID { return RoomID{r.GetRoom(), r.GetAttempt()} }

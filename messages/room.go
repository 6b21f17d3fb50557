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

// NewRoom is a room message around one of its bodies.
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

// Unwrap is the body, nil when there is none or it is of a later version.
func (r *Room) Unwrap() any {
	room := r.ProtoReflect()
	if field := room.WhichOneof(bodyOf(room)); field != nil {
		return room.Get(field).Message().Interface()
	}
	return nil
}

// ID is the room and attempt of the message.
func (r *Room) ID() RoomID { return RoomID{r.GetRoom(), r.GetAttempt()} }

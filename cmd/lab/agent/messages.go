package agent

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
)

// messageCounter counts every message that a node's actors receive, by actor kind and message type.
type messageCounter struct {
	on atomic.Bool

	mu     sync.Mutex
	counts map[string]uint64
}

func (m *messageCounter) middleware(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
		if m.on.Load() {
			m.add(actorKind(c.Self().Id) + " <- " + describeMessage(e.Message))
		}
		next(c, e)
	}
}

func (m *messageCounter) add(key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.counts[key]++
}

// stop turns counting off, and returns and resets the counts.
func (m *messageCounter) stop() map[string]uint64 {
	m.on.Store(false)
	m.mu.Lock()
	defer m.mu.Unlock()
	counts := m.counts
	m.counts = make(map[string]uint64)
	return counts
}

// actorKind classifies an actor by its path.
func actorKind(id string) string {
	parts := strings.Split(id, "/")
	switch {
	case len(parts) < 2:
		return "root"
	case parts[1] == actors.PeersName && len(parts) > 2:
		return "peer"
	case parts[1] == actors.EnginesName && len(parts) > 3:
		return "room"
	case parts[1] == actors.EnginesName && len(parts) > 2:
		return "engine"
	}
	return parts[1]
}

// describeMessage returns the type of a message, followed by the types that it wraps. It uses
// reflection, so that it needs no list of the actors' message types.
func describeMessage(m any) string {
	switch m := m.(type) {
	case *messages.Envelope_Room:
		return describeMessage(m.Room)
	case *messages.Room:
		return typeName(m.Unwrap())
	}
	names := []string{strings.TrimPrefix(typeName(m), "Envelope_")}
	if v := reflect.Indirect(reflect.ValueOf(m)); v.Kind() == reflect.Struct {
		for field, value := range v.Fields() {
			switch {
			case !slices.Contains(payloadFields, field.Name) || value.IsZero():
			case value.Kind() == reflect.Slice:
				for _, item := range value.Seq2() {
					names = append(names, describeMessage(item.Interface()))
				}
			default:
				names = append(names, describeMessage(value.Interface()))
			}
		}
	}
	return strings.Join(names, " ")
}

// typeName returns the name of v's type without its package.
func typeName(v any) string {
	name := fmt.Sprintf("%T", v)
	return name[strings.LastIndexByte(name, '.')+1:]
}

// payloadFields names the fields in which one message wraps others.
var payloadFields = []string{"Body", "Event", "Events", "Effect", "Effects"}

package transfer

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"
	"unsafe"

	"google.golang.org/protobuf/runtime/protoimpl"

	"kvferry/kv"
	"kvferry/messages"
)

// canon encodes values so that machines with equal encodings behave identically. It
// visits all fields by reflection, so new fields are included automatically. canonSkips
// and canonTypes list the exceptions with their reasons. An unknown function type causes
// a panic.
type canon struct {
	out  []byte
	now  time.Time // times are encoded relative to now
	seen []unsafe.Pointer
}

type canonWriter func(c *canon, at unsafe.Pointer)

// canonSkips lists the fields that cannot distinguish two states.
var canonSkips = map[string]bool{
	"party.limits":      true, // constant
	"party.now":         true, // set at the start of each step
	"party.watch":       true, // used only by tests
	"resender.first":    true, // constant
	"resender.most":     true,
	"Receiver.config":   true, // constant
	"Receiver.runs":     true, // derived from the config
	"target.at":         true, // derived from the target's only grant
	"target.pair":       true,
	"write.copies":      true, // derived from the chunk and the write's index
	"writer.ranges":     true, // derived from the config
	"Chunk.Source":      true, // constant for an engine
	"EarlyVotes.limits": true,

	// Diagnostic texts and clock readings.
	"Answer.Field": true, "Answer.Got": true, "Answer.Want": true,
	"Grant.RemainingMs": true, "grantPart.remaining": true,
}

// canonTypes lists the types that have a custom encoding.
var canonTypes map[reflect.Type]canonWriter

func init() {
	canonTypes = map[reflect.Type]canonWriter{
		reflect.TypeFor[time.Time](): func(c *canon, at unsafe.Pointer) {
			if t := *(*time.Time)(at); t.IsZero() {
				c.number(1 << 62)
			} else {
				c.number(uint64(t.Sub(c.now)))
			}
		},
		// Only two kinds of cause change what a machine does. The other kinds, the text
		// and the origin are only diagnostic.
		reflect.TypeFor[messages.Cause](): func(c *canon, at unsafe.Pointer) {
			switch (*messages.Cause)(at).GetKind() {
			case messages.CauseKind_CAUSE_UNKNOWN_OUTCOME:
				c.number(1)
			case messages.CauseKind_CAUSE_SUPERSEDED:
				c.number(2)
			default:
				c.number(0)
			}
		},
		reflect.TypeFor[protoimpl.MessageState](): func(*canon, unsafe.Pointer) {}, // protobuf internals
		// There is one pairing.
		reflect.TypeFor[messages.Pairing](): func(*canon, unsafe.Pointer) {},
		reflect.TypeFor[kv.Pair]():          func(*canon, unsafe.Pointer) {},
		// For pending.bodies, encode the messages that a resend would send. This covers
		// later resends too: only a grant changes between resends, and a grant is built from
		// the fields of its Receiver, which canon also encodes.
		reflect.TypeFor[func(time.Time) []any](): func(c *canon, at unsafe.Pointer) {
			bodies := (*(*func(time.Time) []any)(at))(c.now)
			c.write(reflect.TypeFor[[]any](), unsafe.Pointer(&bodies))
		},
	}
}

func (c *canon) number(n uint64) { c.out = binary.AppendUvarint(c.out, n) }

// value encodes the value that v points to.
func (c *canon) value(v any) {
	p := reflect.ValueOf(v)
	c.write(p.Type().Elem(), p.UnsafePointer())
}

func (c *canon) write(t reflect.Type, at unsafe.Pointer) { canonOf(t)(c, at) }

var canonMade sync.Map // by type

func canonOf(t reflect.Type) canonWriter {
	if w, ok := canonTypes[t]; ok {
		return w
	}
	if w, ok := canonMade.Load(t); ok {
		return w.(canonWriter)
	}
	w := makeCanon(t)
	canonMade.Store(t, w)
	return w
}

func makeCanon(t reflect.Type) canonWriter {
	switch t.Kind() {
	case reflect.Bool, reflect.Uint8, reflect.Int8:
		return func(c *canon, at unsafe.Pointer) { c.out = append(c.out, *(*byte)(at)) }
	case reflect.Int32, reflect.Uint32:
		return func(c *canon, at unsafe.Pointer) { c.number(uint64(*(*uint32)(at))) }
	case reflect.Int, reflect.Int64, reflect.Uint64:
		return func(c *canon, at unsafe.Pointer) { c.number(*(*uint64)(at)) }
	case reflect.String:
		return func(c *canon, at unsafe.Pointer) {
			s := *(*string)(at)
			c.number(uint64(len(s)))
			c.out = append(c.out, s...)
		}
	case reflect.Array:
		return func(c *canon, at unsafe.Pointer) {
			for i := range t.Len() {
				c.write(t.Elem(), unsafe.Add(at, uintptr(i)*t.Elem().Size()))
			}
		}
	case reflect.Slice:
		return func(c *canon, at unsafe.Pointer) {
			v := reflect.NewAt(t, at).Elem()
			c.number(uint64(v.Len()))
			for i := range v.Len() {
				c.write(t.Elem(), v.Index(i).Addr().UnsafePointer())
			}
		}
	case reflect.Struct:
		return canonStruct(t)
	case reflect.Pointer:
		return func(c *canon, at unsafe.Pointer) { c.pointer(t.Elem(), *(*unsafe.Pointer)(at)) }
	case reflect.Map:
		return func(c *canon, at unsafe.Pointer) { c.table(reflect.NewAt(t, at).Elem()) }
	case reflect.Interface:
		return func(c *canon, at unsafe.Pointer) {
			v := reflect.NewAt(t, at).Elem().Elem()
			if !v.IsValid() {
				c.number(0)
				return
			}
			c.out = append(c.out, v.Type().String()...)
			p := reflect.New(v.Type())
			p.Elem().Set(v)
			c.write(v.Type(), p.UnsafePointer())
		}
	}
	panic(fmt.Sprintf("canon: cannot encode %s: add it to canonSkips or canonTypes", t))
}

func canonStruct(t reflect.Type) canonWriter {
	type field struct {
		t      reflect.Type
		offset uintptr
	}
	var fields []field
	for i := range t.NumField() {
		if f := t.Field(i); !canonSkips[t.Name()+"."+f.Name] {
			fields = append(fields, field{f.Type, f.Offset})
		}
	}
	return func(c *canon, at unsafe.Pointer) {
		for _, f := range fields {
			c.write(f.t, unsafe.Add(at, f.offset))
		}
	}
}

// canonShared lists the types whose pointer identity matters. Each value is encoded once
// and then referred to by number.
var canonShared = map[reflect.Type]bool{
	reflect.TypeFor[write](): true, reflect.TypeFor[target](): true, reflect.TypeFor[writer](): true,
}

func (c *canon) pointer(t reflect.Type, to unsafe.Pointer) {
	if to == nil {
		c.number(0)
		return
	}
	if canonShared[t] {
		if i := slices.Index(c.seen, to); i >= 0 {
			c.number(uint64(i) + 2)
			return
		}
		c.seen = append(c.seen, to)
	}
	c.number(1)
	c.write(t, to)
}

// table encodes a map in key order.
func (c *canon) table(m reflect.Value) {
	type entry struct {
		key   []byte
		value reflect.Value
	}
	var entries []entry
	for i := m.MapRange(); i.Next(); {
		k := reflect.New(i.Key().Type())
		k.Elem().Set(i.Key())
		sub := canon{now: c.now}
		sub.write(i.Key().Type(), k.UnsafePointer())
		v := reflect.New(i.Value().Type())
		v.Elem().Set(i.Value())
		entries = append(entries, entry{sub.out, v})
	}
	slices.SortFunc(entries, func(a, b entry) int { return bytes.Compare(a.key, b.key) })
	c.number(uint64(len(entries)))
	for _, e := range entries {
		c.out = append(c.out, e.key...)
		c.write(e.value.Type().Elem(), e.value.UnsafePointer())
	}
}

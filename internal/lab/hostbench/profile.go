package hostbench

import (
	"bytes"
	"compress/gzip"
	"io"

	"google.golang.org/protobuf/encoding/protowire"
)

// hostLabel is the key of the profiler's label that names a goroutine's host.
const hostLabel = "host"

// engines is the label of the made-up engines, whose work does not count.
const engines = "engines"

// sample is a stack that the profiler has seen.
type sample struct {
	host      string   // "" for the runtime's own work
	functions []string // the innermost first
	count     uint64
}

// message holds the fields of a protobuf message by their numbers.
type message struct {
	numbers map[protowire.Number][]uint64
	bytes   map[protowire.Number][][]byte
}

// parse reads a message of Go's profiler, which has only varints and byte strings.
func parse(b []byte) message {
	m := message{map[protowire.Number][]uint64{}, map[protowire.Number][][]byte{}}
	for {
		field, kind, n := protowire.ConsumeField(b)
		if n < 0 {
			return m
		}
		value := b[protowire.SizeTag(field):n]
		if kind == protowire.BytesType {
			v, _ := protowire.ConsumeBytes(value)
			m.bytes[field] = append(m.bytes[field], v)
		} else {
			v, _ := protowire.ConsumeVarint(value)
			m.numbers[field] = append(m.numbers[field], v)
		}
		b = b[n:]
	}
}

// list returns a repeated number, which may be packed.
func (m message) list(field protowire.Number) []uint64 {
	all := m.numbers[field]
	for _, b := range m.bytes[field] {
		for v, n := protowire.ConsumeVarint(b); n > 0; v, n = protowire.ConsumeVarint(b) {
			all, b = append(all, v), b[n:]
		}
	}
	return all
}

// number returns the first value of a field, or 0.
func (m message) number(field protowire.Number) uint64 { return append(m.list(field), 0)[0] }

// The numbers of the fields in pprof's profile.proto.
const (
	profileSample, profileLocation, profileFunction, profileString = 2, 4, 5, 6
	sampleLocation, sampleValue, sampleLabel                       = 1, 2, 3
	labelKey, labelText                                            = 1, 2
	locationID, locationLine, lineFunction                         = 1, 4, 1
	functionID, functionName                                       = 1, 2
)

// readProfile returns the samples of a CPU profile that this process has written.
func readProfile(zipped []byte) (samples []sample, err error) {
	r, err := gzip.NewReader(bytes.NewReader(zipped))
	if err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	p := parse(raw)
	text := func(m message, field protowire.Number) string { return string(p.bytes[profileString][m.number(field)]) }
	names, locations := map[uint64]string{}, map[uint64][]string{}
	for _, b := range p.bytes[profileFunction] {
		f := parse(b)
		names[f.number(functionID)] = text(f, functionName)
	}
	for _, b := range p.bytes[profileLocation] {
		l := parse(b)
		id := l.number(locationID)
		for _, line := range l.bytes[locationLine] {
			locations[id] = append(locations[id], names[parse(line).number(lineFunction)])
		}
	}
	for _, b := range p.bytes[profileSample] {
		m := parse(b)
		s := sample{count: m.number(sampleValue)}
		for _, id := range m.list(sampleLocation) {
			s.functions = append(s.functions, locations[id]...)
		}
		for _, b := range m.bytes[sampleLabel] {
			if label := parse(b); text(label, labelKey) == hostLabel {
				s.host = text(label, labelText)
			}
		}
		samples = append(samples, s)
	}
	return samples, nil
}

package shm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// A session uses a SOCK_SEQPACKET socket. The dialer sends hello. Once the listener has called
// Connect, it sends welcome with its table and board. The dialer replies with attach, which
// carries its own. Each side also sends a regions message before the first grant that needs
// those regions, and a gone message when it deregisters one. Every message is little endian and
// starts with
//
//	magic u32, version u16, kind u16
//
// An invalid message closes the connection and every descriptor that came with it.
const (
	messageMagic = 0x4d485346 // "FSHM"
	version      = 1

	headBytes   = 8
	helloBytes  = headBytes + 28 // generation 3 x u64, name lengths 2 x u16; the two names follow
	regionBytes = 16             // id, bytes u64
	goneBytes   = headBytes + 8  // id u64
)

type kind uint16

const (
	kindHello   kind = iota + 1
	kindWelcome      // with two descriptors: table, board
	kindAttach       // the same
	kindRegions      // with a descriptor for each region
	kindGone
)

func newMessage(k kind) []byte {
	le := binary.LittleEndian
	return le.AppendUint16(le.AppendUint16(le.AppendUint32(nil, messageMagic), version), uint16(k))
}

var errTruncated = errors.New("the message is too short")

func parseMessage(b []byte) (kind, []byte, error) {
	le := binary.LittleEndian
	if len(b) < headBytes {
		return 0, nil, errTruncated
	}
	if m, v := le.Uint32(b), le.Uint16(b[4:]); m != messageMagic || v != version {
		return 0, nil, fmt.Errorf("message begins with %#x version %d, want %#x version %d", m, v, uint32(messageMagic), version)
	}
	return kind(le.Uint16(b[6:])), b[headBytes:], nil
}

// hello names the session that a new connection belongs to.
type hello struct {
	from, to   string // names of the dialer and the listener
	generation rdma.Generation
}

func (h *hello) encode() []byte {
	le := binary.LittleEndian
	b := newMessage(kindHello)
	for _, v := range []uint64{h.generation.Number, h.generation.Low, h.generation.High} {
		b = le.AppendUint64(b, v)
	}
	b = le.AppendUint16(b, uint16(len(h.from)))
	b = le.AppendUint16(b, uint16(len(h.to)))
	return append(append(b, h.from...), h.to...)
}

func parseHello(b []byte) (h hello, err error) {
	k, b, err := parseMessage(b)
	le := binary.LittleEndian
	switch {
	case err != nil:
		return h, err
	case k != kindHello:
		return h, fmt.Errorf("message of kind %d, want hello", k)
	case len(b) < helloBytes-headBytes:
		return h, errTruncated
	}
	h.generation = rdma.Generation{Number: le.Uint64(b), Low: le.Uint64(b[8:]), High: le.Uint64(b[16:])}
	from, to, names := int(le.Uint16(b[24:])), int(le.Uint16(b[26:])), b[28:]
	if from > provider.NameMax || to > provider.NameMax || len(names) != from+to {
		return h, fmt.Errorf("hello has names of %d and %d bytes in a payload of %d", from, to, len(names))
	}
	h.from, h.to = string(names[:from]), string(names[from:])
	return h, nil
}

type handed struct {
	id    rdma.RegionID
	bytes uint64
}

func encodeRegions(rs []handed) []byte {
	le := binary.LittleEndian
	b := newMessage(kindRegions)
	for _, r := range rs {
		b = le.AppendUint64(le.AppendUint64(b, uint64(r.id)), r.bytes)
	}
	return b
}

func parseRegions(b []byte) ([]handed, error) {
	if len(b) == 0 || len(b)%regionBytes != 0 {
		return nil, fmt.Errorf("the list of regions has %d bytes, want a positive multiple of %d", len(b), regionBytes)
	}
	le := binary.LittleEndian
	rs := make([]handed, 0, len(b)/regionBytes)
	for ; len(b) > 0; b = b[regionBytes:] {
		r := handed{rdma.RegionID(le.Uint64(b)), le.Uint64(b[8:])}
		if r.id == 0 || r.bytes == 0 || r.bytes > 1<<47 {
			return nil, fmt.Errorf("region %d of %d bytes", r.id, r.bytes)
		}
		rs = append(rs, r)
	}
	return rs, nil
}

func encodeGone(id rdma.RegionID) []byte {
	return binary.LittleEndian.AppendUint64(newMessage(kindGone), uint64(id))
}

func parseGone(b []byte) (rdma.RegionID, error) {
	if len(b) != goneBytes-headBytes {
		return 0, fmt.Errorf("a gone message has %d bytes after its header, want %d", len(b), goneBytes-headBytes)
	}
	return rdma.RegionID(binary.LittleEndian.Uint64(b)), nil
}

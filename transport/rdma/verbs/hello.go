package verbs

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"io"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// The dialer opens the channel with a hello, and the listener answers with one byte. A hello
// is, little endian:
//
//	magic u32, version u16, from u16, to u16, reserved u16, number u64, proof 16 bytes,
//	then two names, whose lengths are "from" and "to"
//
// The proof is an HMAC keyed by the generation's nonces. The two nodes agree on the nonces over a
// separate connection, and never send them on the channel. Every message after the answer is
//
//	bytes u32, sum 16 bytes, message
//
// where sum is an HMAC of the direction, the sequence number and the message. A third party can
// read the channel, but cannot open one, or change, replay or drop a message unnoticed.
const (
	helloMagic   = 0x4856564b // "KVVH"
	helloVersion = 1
	helloBytes   = 36
	proofBytes   = 16
	headBytes    = 4 + proofBytes
)

const (
	answerWelcome = 1
	answerNotYet  = 2 // this side has not called Connect; dial again
	answerOver    = 3 // the generation is fenced, or is older than the present one
	answerVersion = 4 // this side speaks another version of the channel
)

const errVersion provider.Rejection = "another version of the channel"

// hello names the session that a new connection belongs to.
type hello struct {
	from, to string // names of the dialer and the listener
	number   uint64
	proof    [proofBytes]byte
}

func (h *hello) encode() []byte {
	le := binary.LittleEndian
	b := make([]byte, 0, helloBytes+len(h.from)+len(h.to))
	b = le.AppendUint32(b, helloMagic)
	for _, v := range []uint16{helloVersion, uint16(len(h.from)), uint16(len(h.to)), 0} {
		b = le.AppendUint16(b, v)
	}
	b = le.AppendUint64(b, h.number)
	b = append(b, h.proof[:]...)
	b = append(b, h.from...)
	return append(b, h.to...)
}

// readHello reads a hello without reading past its end.
func readHello(r io.Reader) (h hello, err error) {
	var b [helloBytes]byte
	if _, err = io.ReadFull(r, b[:]); err != nil {
		return h, err
	}
	le := binary.LittleEndian
	switch m, v := le.Uint32(b[0:]), le.Uint16(b[4:]); {
	case m != helloMagic:
		return h, fmt.Errorf("hello is %#x version %d, want %#x version %d", m, v, uint32(helloMagic), helloVersion)
	case v != helloVersion:
		return h, fmt.Errorf("%w: hello is %#x version %d, want %#x version %d", errVersion, m, v, uint32(helloMagic), helloVersion)
	}
	if le.Uint16(b[10:]) != 0 {
		return h, fmt.Errorf("hello has %d in its reserved field, want 0", le.Uint16(b[10:]))
	}
	h.number = le.Uint64(b[12:])
	copy(h.proof[:], b[20:])
	h.from, h.to, err = provider.ReadNames(r, le.Uint16(b[6:]), le.Uint16(b[8:]))
	return h, err
}

// key derives a key for one purpose from a generation.
func key(g rdma.Generation, use string) []byte {
	var b [24]byte
	binary.LittleEndian.PutUint64(b[0:], g.Low)
	binary.LittleEndian.PutUint64(b[8:], g.High)
	binary.LittleEndian.PutUint64(b[16:], g.Number)
	m := hmac.New(sha256.New, b[:])
	m.Write([]byte("kvferry verbs channel 1: " + use))
	return m.Sum(nil)
}

// proof returns the HMAC that authenticates a hello.
func proof(g rdma.Generation, from, to string) (p [proofBytes]byte) {
	m := hmac.New(sha256.New, key(g, "hello"))
	fmt.Fprintf(m, "%d %s %s", len(from), from, to)
	copy(p[:], m.Sum(nil))
	return p
}

// sealer computes the HMACs of one direction's messages, in order.
type sealer struct {
	mac    hash.Hash
	number uint64
}

// sealers returns the sealers for outgoing and incoming messages.
func sealers(g rdma.Generation, dial bool) (write, read sealer) {
	a, b := sealer{mac: hmac.New(sha256.New, key(g, "from dialer"))}, sealer{mac: hmac.New(sha256.New, key(g, "from listener"))}
	if dial {
		return a, b
	}
	return b, a
}

func (s *sealer) next(message []byte) (sum [proofBytes]byte) {
	s.number++
	var buffer [sha256.Size]byte
	s.mac.Reset()
	s.mac.Write(binary.LittleEndian.AppendUint64(buffer[:0], s.number))
	s.mac.Write(message)
	copy(sum[:], s.mac.Sum(buffer[:0]))
	return sum
}

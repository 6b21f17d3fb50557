package verbs

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

var (
	sampleGeneration = rdma.Generation{Number: 7, Low: 0x1122334455667788, High: 0x99aabbccddeeff00}
	sampleHello      = hello{from: "prefill-1", to: "decode-22", number: sampleGeneration.Number, proof: proof(sampleGeneration, "prefill-1", "decode-22")}
)

func TestHelloIsReadAsItWasWritten(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		name := rapid.Map(rapid.SliceOfN(rapid.Byte(), 0, provider.NameMax), func(b []byte) string { return string(b) })
		h := hello{from: name.Draw(t, "from"), to: name.Draw(t, "to"), number: rapid.Uint64().Draw(t, "number")}
		copy(h.proof[:], rapid.SliceOfN(rapid.Byte(), proofBytes, proofBytes).Draw(t, "proof"))
		r := bytes.NewReader(append(h.encode(), "what follows"...))
		got, err := readHello(r)
		if err != nil || got != h || r.Len() != len("what follows") {
			t.Fatalf("got %+v, error %v, %d bytes left; want %+v", got, err, r.Len(), h)
		}
	})
}

// A hello with a changed byte is rejected, or its proof fails.
func TestModifiedHelloIsRejected(t *testing.T) {
	good := sampleHello.encode()
	for i := range good {
		for _, x := range []byte{1, 0x80, 0xff} {
			b := bytes.Clone(good)
			b[i] ^= x
			h, err := readHello(bytes.NewReader(b))
			of := sampleGeneration
			of.Number = h.number
			if err == nil && proof(of, h.from, h.to) == h.proof {
				t.Errorf("byte %d ^ %#x: the hello decodes as %+v with a valid proof", i, x, h)
			}
		}
	}
	for n := range good {
		_, err := readHello(bytes.NewReader(good[:n]))
		if want := io.ErrUnexpectedEOF; !errors.Is(err, want) && !errors.Is(err, io.EOF) {
			t.Errorf("%d of %d bytes: got error %v, want %v", n, len(good), err, want)
		}
	}
}

func TestMalformedHelloIsRejectedWithAReason(t *testing.T) {
	for _, c := range []struct {
		at   int
		to   byte
		want string
	}{
		{0, 0, "hello is 0x48565600 version 1, want 0x4856564b version 1"},
		{4, 2, "version 2, want 0x4856564b version 1"},
		{7, 0xff, "names of 65289 and 9 bytes, want at most 512"},
		{9, 2, "names of 9 and 521 bytes, want at most 512"},
		{10, 3, "hello has 3 in its reserved field, want 0"},
	} {
		b := sampleHello.encode()
		b[c.at] = c.to
		if _, err := readHello(bytes.NewReader(b)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("byte %d as %#x: got error %v, want %q", c.at, c.to, err, c.want)
		}
	}
}

// A proof depends on the generation, both names, and the boundary between the names.
func TestProofsDiffer(t *testing.T) {
	type of struct {
		g        rdma.Generation
		from, to string
	}
	all := []of{
		{sampleGeneration, "a", "b"}, {sampleGeneration, "b", "a"}, {sampleGeneration, "", "ab"}, {sampleGeneration, "ab", ""}, {sampleGeneration, "a", "bb"}, {sampleGeneration, "aa", "b"},
		{sampleGeneration, "a b", "c"}, {sampleGeneration, "a", "b c"}, {sampleGeneration, "1 a", "b"}, {sampleGeneration, "", "1 a b"}, {sampleGeneration, "a", " b"}, {sampleGeneration, "a ", "b"},
	}
	for _, g := range []rdma.Generation{
		{Number: 8, Low: sampleGeneration.Low, High: sampleGeneration.High}, {Number: 7, Low: sampleGeneration.Low + 1, High: sampleGeneration.High},
		{Number: 7, Low: sampleGeneration.Low, High: sampleGeneration.High + 1}, {Number: 7, Low: sampleGeneration.High, High: sampleGeneration.Low}, {},
	} {
		all = append(all, of{g, "a", "b"})
	}
	seen := map[[proofBytes]byte]of{}
	for _, x := range all {
		p := proof(x.g, x.from, x.to)
		if y, ok := seen[p]; ok {
			t.Errorf("%+v and %+v have the same proof", x, y)
		}
		seen[p] = x
	}
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringOfN(rapid.SampledFrom([]rune("a1 ")), 0, 6, -1).Draw(t, "names")
		i, k := rapid.IntRange(0, len(text)).Draw(t, "cut"), rapid.IntRange(0, len(text)).Draw(t, "other cut")
		if i != k && proof(sampleGeneration, text[:i], text[i:]) == proof(sampleGeneration, text[:k], text[k:]) {
			t.Fatalf("%q has the same proof cut at %d and at %d", text, i, k)
		}
	})
}

// readHello never panics or reads too far, and what it accepts survives a round trip.
func FuzzHello(f *testing.F) {
	f.Add(sampleHello.encode())
	f.Add((&hello{number: 1}).encode())
	f.Add((&hello{from: strings.Repeat("x", provider.NameMax+1)}).encode())
	f.Fuzz(func(t *testing.T, raw []byte) {
		r := bytes.NewReader(raw)
		h, err := readHello(r)
		used := raw[:len(raw)-r.Len()]
		if len(used) > helloBytes+2*provider.NameMax {
			t.Fatalf("readHello consumed %d bytes", len(used))
		}
		if err == nil && !bytes.Equal(h.encode(), used) {
			t.Fatalf("%x is re-encoded as %x", used, h.encode())
		}
	})
}

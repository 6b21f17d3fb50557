package efa

import (
	"bytes"
	"math"
	"strings"
	"testing"

	"kvferry/transport/reads"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}

func greetingOf(cards int) []byte {
	rows := make([]greetingRow, cards)
	for i := range rows {
		rows[i].GID = gid{0xfe, byte(i)}
	}
	return encode(greetingHead{Token: token{1}}, rows)
}

func TestMalformedGreetingsAndKeysAreRefused(t *testing.T) {
	_, err := parseGreeting(greetingOf(cardsMost))
	must(t, err)
	equal(t, "the longest greeting fits", len(greetingOf(cardsMost)) <= reads.OpaqueBytesMost, true)
	head := greetingHead{Token: token{1}}
	for want, b := range map[string][]byte{
		"got 0 bytes":   nil,
		"got 16 bytes":  greetingOf(0),
		"got 39 bytes":  append(greetingOf(1), 0),
		"1 to 64 NICs":  greetingOf(cardsMost + 1),
		"the token is":  encode(greetingHead{}, []greetingRow{{GID: gid{1}}}),
		"NIC 0 has the": encode(head, []greetingRow{{}}),
		"NIC 1 has the": encode(head, []greetingRow{{GID: gid{1}}, {GID: gid{1}}}),
	} {
		_, err := parseGreeting(b)
		wantError(t, err, want)
	}
	for want, b := range map[string][]byte{
		"got 16 bytes":   encode(keysHead{}, []keysRow{}),
		"within 64 bits": encode(keysHead{Address: math.MaxUint64, Bytes: 2}, []keysRow{{}}),
		"for NIC 2":      encode(keysHead{}, []keysRow{{Card: 2}}),
		"for NIC 1":      encode(keysHead{}, []keysRow{{Card: 1}, {Card: 1}}),
	} {
		_, err := parseKeys(b, 2)
		wantError(t, err, want)
	}
}

// What the parsers accept has only one encoding, and names only cards that the peer has.
func FuzzGreetingAndKeys(f *testing.F) {
	f.Add(greetingOf(2), encode(keysHead{Address: 4096, Bytes: 4096}, []keysRow{{0, 7}, {1, 8}}))
	f.Fuzz(func(t *testing.T, greetingBytes, keysBytes []byte) {
		g, err := parseGreeting(greetingBytes)
		if err != nil {
			return
		}
		equal(t, "the greeting is encoded alike", bytes.Equal(encode(g.greetingHead, g.cards), greetingBytes), true)
		k, err := parseKeys(keysBytes, len(g.cards))
		if err != nil {
			return
		}
		equal(t, "the keys are encoded alike", bytes.Equal(encode(k.keysHead, k.cards), keysBytes), true)
		equal(t, "the region wraps", k.Address+k.Bytes < k.Address, false)
		named := map[gid]bool{}
		for _, c := range k.cards {
			named[g.cards[c.Card].GID] = true
		}
		equal(t, "different cards", len(named), max(len(k.cards), 1))
	})
}

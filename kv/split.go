package kv

import (
	"fmt"
	"math/bits"
	"strconv"
	"strings"
)

// Split is how the CP ranks of an instance share the tokens of a request. It does not apply to
// metadata rows, nor to Slot components, whose heads may be divided: see Deployment.StateOverCP.
//
// The two low bits are one of the constants. For Interleaved, the remaining bits hold the base-2
// logarithm of the rows per turn: see InTurns.
type Split uint8

const (
	// Copies: every CP rank holds all tokens.
	Copies Split = iota
	// PageRanges: CP rank c holds the c-th part of the request's pages. The split is as even
	// as possible, and the earlier ranks take the remainder.
	PageRanges
	// Interleaved: CP rank c of n holds the rows r with r mod n = c, one after
	// another: decode context parallelism. It is InTurns of 1.
	Interleaved
)

const (
	splitKind = 3 // mask for the bits that hold Copies, PageRanges or Interleaved
	turnShift = 2 // where the logarithm of a turn begins
)

// InTurns returns the split in which CP ranks take turns of the given number of rows: rank c of n
// holds the rows r with (r / rows) mod n = c. It returns false unless rows is a power of two up
// to 65,536.
func InTurns(rows uint32) (Split, bool) {
	if rows == 0 || rows > maxPageTokens || rows&(rows-1) != 0 {
		return 0, false
	}
	return Interleaved | Split(bits.TrailingZeros32(rows)<<turnShift), true
}

// Turn returns the number of rows that a rank takes in its turn, 0 if the ranks take no turns.
func (s Split) Turn() uint32 {
	if s&splitKind != Interleaved || !s.Known() {
		return 0
	}
	return 1 << (s >> turnShift)
}

// Known reports whether s is one of the constants, or InTurns of something.
func (s Split) Known() bool {
	return s <= Interleaved || s&splitKind == Interleaved && uint64(1)<<(s>>turnShift) <= maxPageTokens
}

// splitNames says what a split may be called.
const splitNames = "copies, pages, tokens, or tokens/N for turns of N rows (a power of two up to 65536)"

func (s Split) String() string {
	switch {
	case s == Copies:
		return "copies"
	case s == PageRanges:
		return "pages"
	case s == Interleaved:
		return "tokens"
	case s.Known():
		return "tokens/" + strconv.FormatUint(uint64(s.Turn()), 10)
	}
	return "split " + strconv.Itoa(int(s))
}

// ParseSplit reads a split by its name: copies, pages, tokens, or tokens/16 for turns of 16 rows.
func ParseSplit(s string) (Split, error) {
	for _, v := range []Split{Copies, PageRanges, Interleaved} {
		if s == v.String() {
			return v, nil
		}
	}
	if rows, found := strings.CutPrefix(s, Interleaved.String()+"/"); found {
		if n, err := strconv.ParseUint(rows, 10, 32); err == nil {
			if v, ok := InTurns(uint32(n)); ok {
				return v, nil
			}
		}
	}
	return 0, fmt.Errorf("cp_split is %q, want %s", s, splitNames)
}

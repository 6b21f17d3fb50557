package kv

import (
	"fmt"
	"math/bits"
	"strconv"
	"strings"
)

// Split specifies how the CP ranks of an instance share the tokens of a request. The split does not
// apply to metadata rows or Slot components. The CP ranks may divide a Slot component by heads
// instead: see Deployment.StateOverCP.
//
// The two low bits are Copies, PageRanges or Interleaved. For Interleaved, the remaining bits hold
// the base-2 logarithm of the rows per turn: see InTurns.
type Split uint8

const (
	// Copies means that every CP rank holds all tokens.
	Copies Split = iota
	// PageRanges means that CP rank c holds the c-th part of the request's pages. The split is as
	// even as possible, and the earlier ranks take the remainder.
	PageRanges
	// Interleaved means that CP rank c of n holds the rows r with r mod n = c and stores them
	// contiguously, as in decode context parallelism. Interleaved equals InTurns(1).
	Interleaved
)

const (
	splitKind = 3 // mask for the bits that hold Copies, PageRanges or Interleaved
	turnShift = 2 // bit offset of the logarithm of the turn length
)

// InTurns returns the split in which CP ranks take turns of the given number of rows: rank c of n
// holds the rows r with (r / rows) mod n = c. InTurns returns false unless the argument `rows` is a
// power of two up to 65,536.
func InTurns(rows uint32) (Split, bool) {
	if rows == 0 || rows > maxPageTokens || rows&(rows-1) != 0 {
		return 0, false
	}
	return Interleaved | Split(bits.TrailingZeros32(rows)<<turnShift), true
}

// Turn returns the number of rows per turn, or 0 if the ranks do not take turns.
func (s Split) Turn() uint32 {
	if s&splitKind != Interleaved || !s.Known() {
		return 0
	}
	return 1 << (s >> turnShift)
}

// Known reports whether s is one of the constants or a value returned by InTurns.
func (s Split) Known() bool {
	return s <= Interleaved || s&splitKind == Interleaved && uint64(1)<<(s>>turnShift) <= maxPageTokens
}

// splitNames lists the valid split names, for error messages.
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

// ParseSplit parses a split name: copies, pages, tokens, or tokens/16 for turns of 16 rows.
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

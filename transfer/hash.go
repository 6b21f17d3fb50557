package transfer

import (
	"fmt"
	"slices"
	"strings"
)

// A hash is opaque, and is compared whole. To explain a difference, an engine may begin it with
// hashWithParts and one code for each of hashParts. The Python package does so in identity.py.
const (
	hashWithParts = "kvf1"
	hashCodeBytes = 4
	hashCodesEnd  = len(hashWithParts) + len(hashParts)*hashCodeBytes
	weightsPart   = 1
	adaptersPart  = 2
)

var hashParts = [...]string{"tokens", weightsPart: "weights", adaptersPart: "adapters", "cache salts", "media"}

// hashes are a Prompt's Hash, PortableHash and OptionalHash.
type hashes struct{ plain, portable, optional string }

func readHashes(m interface {
	GetHash() []byte
	GetPortableHash() []byte
	GetOptionalHash() []byte
}) hashes {
	return hashes{string(m.GetHash()), string(m.GetPortableHash()), string(m.GetOptionalHash())}
}

// compared returns the hashes of two sides that must be equal.
func compared(a, b hashes) (string, string) {
	switch {
	case a.portable != "" && b.portable != "":
		return a.portable, b.portable
	case a.optional != "" && b.optional != "":
		return a.optional, b.optional
	}
	return a.plain, b.plain
}

// hashDifference says how the unequal hashes of two places differ.
func hashDifference(a string, atA any, b string, atB any) string {
	codesA, codesB := hashCodes(a), hashCodes(b)
	if (codesA == nil) != (codesB == nil) && a != "" && b != "" {
		return fmt.Sprintf("the versions of KVFerry's plugin differ, or the kinds of hash, between %v and %v", atA, atB)
	}
	if codesA != nil && slices.Equal(codesA, codesB) { // the short codes collide
		a, b, codesA = a[hashCodesEnd:], b[hashCodesEnd:], nil
	}
	if codesA == nil || codesB == nil {
		return fmt.Sprintf("the prompts differ: hash %.16x at %v, %.16x at %v", a, atA, b, atB)
	}
	var names []string
	for i, name := range hashParts {
		if codesA[i] != codesB[i] {
			names = append(names, name)
		}
	}
	differ := "the " + strings.Join(names, " and the ") + " differ"
	if codesA[weightsPart] == codesB[weightsPart] { // the code of a salt would help to guess it
		return fmt.Sprintf("%s between %v and %v", differ, atA, atB)
	}
	return fmt.Sprintf("%s: weights %x at %v, %x at %v", differ, codesA[weightsPart], atA, codesB[weightsPart], atB)
}

// sameWeights reports whether two hashes show equal weights and equal adapters.
func sameWeights(a, b string) bool {
	codesA, codesB := hashCodes(a), hashCodes(b)
	return codesA != nil && codesB != nil && codesA[weightsPart] == codesB[weightsPart] && codesA[adaptersPart] == codesB[adaptersPart]
}

// hashCodes returns the code of each part, or nil if the hash has no parts.
func hashCodes(hash string) []string {
	rest, ok := strings.CutPrefix(hash, hashWithParts)
	if !ok || len(hash) < hashCodesEnd {
		return nil
	}
	codes := make([]string, len(hashParts))
	for i := range codes {
		codes[i] = rest[i*hashCodeBytes:][:hashCodeBytes]
	}
	return codes
}

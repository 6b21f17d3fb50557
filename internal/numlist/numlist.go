// Package numlist parses lists of layers or pages, such as 3,7,10-12.
package numlist

import (
	"fmt"
	"strconv"
	"strings"
)

// Parse expands a list such as 3,7,10-12, in the order given. The list may hold at most limit numbers,
// none above largest and none twice. noun is what errors call an entry, such as "page". Errors read
// like "has page 3 twice", so the caller must prefix the name of the list.
func Parse(list, noun string, largest uint32, limit int) ([]uint32, error) {
	var numbers []uint32
	total := uint64(0)
	for part := range strings.SplitSeq(list, ",") {
		part = strings.TrimSpace(part)
		low, high, isRange := strings.Cut(part, "-")
		if !isRange {
			high = low
		}
		first, err1 := strconv.ParseUint(low, 10, 64)
		last, err2 := strconv.ParseUint(high, 10, 64)
		switch {
		case err1 != nil || err2 != nil:
			return nil, fmt.Errorf("has %q, want numbers and ranges such as 3,7,10-12", part)
		case first > last:
			return nil, fmt.Errorf("has a range that begins at %d and ends at %d, want the lower number first", first, last)
		case last > uint64(largest):
			return nil, fmt.Errorf("has %s %d, want at most %d", noun, last, largest)
		}
		total += last - first + 1
		for n := first; n <= last && total <= uint64(limit); n++ {
			numbers = append(numbers, uint32(n))
		}
	}
	if total > uint64(limit) {
		return nil, fmt.Errorf("has %d %ss, want at most %d", total, noun, limit)
	}
	position := make(map[uint32]int, total)
	for i, n := range numbers {
		if earlier, ok := position[n]; ok {
			return nil, fmt.Errorf("has %s %d twice, at positions %d and %d", noun, n, earlier+1, i+1)
		}
		position[n] = i
	}
	return numbers, nil
}

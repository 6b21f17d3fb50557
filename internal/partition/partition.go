// Package partition reads the partition keys of an InfiniBand port, and chooses among them.
package partition

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"kvferry/internal/smallfile"
)

// Key names a partition. Its highest bit marks a full member. Two limited members cannot reach each other.
type Key uint16

// Default names the partition that subnet managers put at index 0.
const Default Key = 0x7fff

const fullBit Key = 0x8000

// Valid reports whether k names a partition. An unused entry of a table does not.
func (k Key) Valid() bool { return k&^fullBit != 0 }

// Full reports whether k is the key of a full member.
func (k Key) Full() bool { return k.Valid() && k&fullBit != 0 }

// Matches reports whether two keys name the same partition.
func (k Key) Matches(other Key) bool { return k|fullBit == other|fullBit }

// String formats k as sysfs does.
func (k Key) String() string { return fmt.Sprintf("0x%04x", uint16(k)) }

// Table holds a port's keys by index.
type Table []Key

// Read returns the table of a port, up to the first entry that cannot be read.
func Read(sysfs, device string, port int) (t Table) {
	dir := filepath.Join(sysfs, "class", "infiniband", device, "ports", strconv.Itoa(port), "pkeys")
	for {
		text, err := smallfile.Read(filepath.Join(dir, strconv.Itoa(len(t))))
		if err != nil {
			return t
		}
		n, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 0, 16) // other text counts as an unused entry
		t = append(t, Key(n))
	}
}

// At returns the key at an index, or 0 if there is none.
func (t Table) At(index int) Key {
	if index < 0 || index >= len(t) {
		return 0
	}
	return t[index]
}

// Choose returns the index of the wanted partition. It prefers full membership, whatever wanted's highest bit says.
// If wanted is 0, it returns the index of the first key with full membership, or else 0.
func (t Table) Choose(wanted Key) (int, error) {
	if wanted == 0 {
		return max(slices.IndexFunc(t, Key.Full), 0), nil
	}
	for _, key := range []Key{wanted | fullBit, wanted &^ fullBit} {
		if index := slices.Index(t, key); index >= 0 {
			return index, nil
		}
	}
	valid := slices.DeleteFunc(slices.Clone(t), func(k Key) bool { return !k.Valid() })
	return 0, fmt.Errorf("its partition keys are %v, want %#x among them", valid, uint16(wanted))
}

package messages

import (
	"fmt"
	"strings"
)

// NameMax bounds the name of a node or an instance, in bytes. Names travel in gossip
// metadata, which holds 512 bytes.
const NameMax = 64

// CheckName returns an error unless name consists of 1 to NameMax characters from
// [A-Za-z0-9._-]. The error text starts with the first argument, such as "node" or "instance".
// Names become part of actor names, in which '/' and '$' are reserved.
func CheckName(what, name string) error {
	if name == "" || len(name) > NameMax {
		return fmt.Errorf("%s name: got %d bytes, want 1 to %d", what, len(name), NameMax)
	}
	for i := range len(name) {
		if !nameByte(name[i]) {
			return fmt.Errorf("%s name: got %q, want only letters, digits, '.', '_' and '-'", what, name)
		}
	}
	return nil
}

func nameByte(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte("._-", c) >= 0
}

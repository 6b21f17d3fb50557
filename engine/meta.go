package engine

import (
	"encoding/binary"

	"kvferry/messages"
)

// A metadata row starts with a little-endian header: the room (8 bytes), the attempt (4 bytes) and
// metaMagic (4 bytes). The rest of the row belongs to the engine.
const (
	// MetaHeader is the size of the header in bytes.
	MetaHeader = 16

	metaMagic = 0x4b56464d
)

// PutMeta writes the header of a metadata row.
func PutMeta(row []byte, id messages.RoomID) {
	binary.LittleEndian.PutUint64(row, id.Room)
	binary.LittleEndian.PutUint32(row[8:], id.Attempt)
	binary.LittleEndian.PutUint32(row[12:], metaMagic)
}

// Meta returns the room in the header of a metadata row, and whether the row has a header.
func Meta(row []byte) (messages.RoomID, bool) {
	id := messages.RoomID{Room: binary.LittleEndian.Uint64(row), Attempt: binary.LittleEndian.Uint32(row[8:])}
	return id, binary.LittleEndian.Uint32(row[12:]) == metaMagic
}

package socket

import (
	"os"

	"google.golang.org/protobuf/proto"

	"kvferry/engine"
	"kvferry/node/socket/api"
)

// Internals that the fuzz targets and the tests use.

var Features = features

const (
	ProgressEvery = progressEvery
	BorrowWait    = borrowWait
)

func LenderAt(secret []byte) string { return addressOf(secret) }

func Parse(b []byte, m proto.Message) error { return parse(b, m) }

func ReadAttach(a *api.Attach, files []*os.File) (*Attachment, error) { return readAttach(a, files) }

func (a *Attachment) Unmap() { a.unmap() }

// ReadCall decodes a call of the given engine.
func ReadCall(a *Attachment, m *api.ToNode) (engine.Call, engine.Handle, error) {
	return newCallReader(a).read(m)
}

// Package smallfile reads keys, certificates and tokens. A wrong path, such as that of a device or a model's weights,
// gives an error instead of filling the memory.
package smallfile

import (
	"fmt"
	"io"
	"io/fs"
	"os"
)

// BytesMost is more than ten times the size of a system's bundle of all public certificate authorities.
const BytesMost = 4 << 20

// Read is like os.ReadFile, but fails for a file of more than BytesMost bytes. Its error does not quote a key
// that stands in place of the path.
func Read(path string) ([]byte, error) {
	if err := CheckPath(path); err != nil {
		return nil, err
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, BytesMost+1))
	if err == nil && len(content) > BytesMost {
		return nil, &fs.PathError{Op: "read", Path: path, Err: fmt.Errorf("got a larger file, want at most %d bytes", BytesMost)}
	}
	return content, err
}

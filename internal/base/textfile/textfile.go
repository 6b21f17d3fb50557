// Package textfile reads text in any Unicode encoding and with any line endings. Callers get UTF-8 without a
// byte-order mark, and lines that end in \n.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
	"golang.org/x/text/transform"
)

// Decode returns the text of a file that is in memory.
func Decode(file []byte) ([]byte, error) {
	return io.ReadAll(NewReader(bytes.NewReader(file)))
}

// NewReader returns a reader of the decoded text of r. It reads at most a few kilobytes ahead. Encoding
// errors include the line number.
func NewReader(r io.Reader) io.Reader {
	return &reader{file: bufio.NewReader(r), line: 1}
}

type reader struct {
	file *bufio.Reader
	text io.Reader // the decoded file; nil before the first Read
	line int       // of the next byte
	cr   bool      // the last byte was a CR, so a following LF is dropped
}

func (r *reader) Read(p []byte) (int, error) {
	if r.text == nil {
		head, err := r.file.Peek(headBytes)
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}
		mark, decoder, err := detect(head)
		if err != nil {
			return 0, err
		}
		if _, err := r.file.Discard(mark); err != nil {
			return 0, err
		}
		r.text = transform.NewReader(r.file, decoder)
	}
	for {
		n, err := r.text.Read(p)
		n = r.endLines(p[:n])
		var wrong notUTF8
		if errors.As(err, &wrong) {
			err = fmt.Errorf("line %d: %w", r.line, err)
		}
		if n > 0 || err != nil || len(p) == 0 {
			return n, err
		}
	}
}

// endLines converts CR LF and lone CR to LF, in place. It returns the new length.
func (r *reader) endLines(p []byte) int {
	n := 0
	for _, b := range p {
		if b == '\n' && r.cr {
			r.cr = false
			continue
		}
		r.cr = b == '\r'
		if r.cr {
			b = '\n'
		}
		if b == '\n' {
			r.line++
		}
		p[n] = b
		n++
	}
	return n
}

// headBytes is how many bytes detect needs. It covers every byte-order mark and every signature in notText.
const headBytes = 8

var (
	utf16LE = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)
	utf16BE = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM)
	utf32LE = utf32.UTF32(utf32.LittleEndian, utf32.IgnoreBOM)
	utf32BE = utf32.UTF32(utf32.BigEndian, utf32.IgnoreBOM)
)

// notText lists the signatures of binary formats that users mistake for text, with advice.
var notText = []struct{ head, advice string }{
	{"PK\x03\x04", "the file is a ZIP archive or a spreadsheet (.xlsx, .ods), want text: unpack it, or save the sheet as CSV"},
	{"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "the file is a spreadsheet or document of old Office versions (.xls, .doc), want text: save it as CSV or as plain text"},
	{"\x1f\x8b", "the file is compressed (gzip), want text: unpack it with gunzip"},
	{"\x28\xb5\x2f\xfd", "the file is compressed (zstd), want text: unpack it with unzstd"},
	{"%PDF-", "the file is a PDF, want text"},
}

// detect returns the length of the byte-order mark, and the decoder of the rest.
// Without a mark, the zero bytes in the first character reveal the encoding, as in section 5.2 of the YAML
// specification.
func detect(head []byte) (mark int, decoder transform.Transformer, err error) {
	h := string(head)
	for _, n := range notText {
		if strings.HasPrefix(h, n.head) {
			return 0, nil, errors.New(n.advice)
		}
	}
	zeros := ""
	for _, b := range head[:min(4, len(head))] {
		zeros += map[bool]string{true: "0", false: "x"}[b == 0]
	}
	switch {
	case strings.HasPrefix(h, "\xff\xfe\x00\x00"): // check before UTF-16, whose mark is a prefix of this one
		return 4, utf32LE.NewDecoder(), nil
	case strings.HasPrefix(h, "\x00\x00\xfe\xff"):
		return 4, utf32BE.NewDecoder(), nil
	case strings.HasPrefix(h, "\xff\xfe"):
		return 2, utf16LE.NewDecoder(), nil
	case strings.HasPrefix(h, "\xfe\xff"):
		return 2, utf16BE.NewDecoder(), nil
	case strings.HasPrefix(h, "\xef\xbb\xbf"):
		return 3, utf8{}, nil
	case zeros == "x000":
		return 0, utf32LE.NewDecoder(), nil
	case zeros == "000x":
		return 0, utf32BE.NewDecoder(), nil
	case strings.HasPrefix(zeros, "x0"):
		return 0, utf16LE.NewDecoder(), nil
	case strings.HasPrefix(zeros, "0x"):
		return 0, utf16BE.NewDecoder(), nil
	}
	return 0, utf8{}, nil
}

// notUTF8 is an error that holds the first invalid byte.
type notUTF8 byte

func (b notUTF8) Error() string {
	return fmt.Sprintf("the byte 0x%02X is not UTF-8, so the file is in another encoding, such as Windows-1252: "+
		"save it as UTF-8, or convert it with iconv -f WINDOWS-1252 -t UTF-8", byte(b))
}

// utf8 copies valid UTF-8, and stops at the first invalid byte.
type utf8 struct{ transform.NopResetter }

func (utf8) Transform(dst, src []byte, atEOF bool) (int, int, error) {
	nDst, nSrc, err := encoding.UTF8Validator.Transform(dst, src, atEOF)
	if errors.Is(err, encoding.ErrInvalidUTF8) {
		err = notUTF8(src[nSrc])
	}
	return nDst, nSrc, err
}

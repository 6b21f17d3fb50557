package textfile

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"golang.org/x/text/encoding"
)

func encode(t *testing.T, e encoding.Encoding, mark, text string) string {
	t.Helper()
	out, err := e.NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return mark + out
}

func TestEveryEncodingAndLineEndGivesTheSameText(t *testing.T) {
	const text = "a: ü\nb: 漢\n\nc: 😀\n"
	windows, mac := strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r")
	for name, file := range map[string]string{
		"as it is":              text,
		"marked UTF-8":          "\xef\xbb\xbf" + text,
		"CR LF":                 windows,
		"CR":                    mac,
		"mixed ends":            "a: ü\r\nb: 漢\n\rc: 😀\r",
		"UTF-16LE":              encode(t, utf16LE, "\xff\xfe", windows),
		"UTF-16BE":              encode(t, utf16BE, "\xfe\xff", text),
		"UTF-32LE":              encode(t, utf32LE, "\xff\xfe\x00\x00", mac),
		"UTF-32BE":              encode(t, utf32BE, "\x00\x00\xfe\xff", text),
		"UTF-16LE without mark": encode(t, utf16LE, "", text),
		"UTF-16BE without mark": encode(t, utf16BE, "", text),
		"UTF-32LE without mark": encode(t, utf32LE, "", text),
		"UTF-32BE without mark": encode(t, utf32BE, "", text),
	} {
		got, err := Decode([]byte(file))
		if err != nil || string(got) != text {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, text)
		}
		got, err = io.ReadAll(iotest.OneByteReader(NewReader(iotest.OneByteReader(strings.NewReader(file)))))
		if err != nil || string(got) != text {
			t.Errorf("%s, byte by byte: got %q, %v, want %q", name, got, err, text)
		}
	}
}

func TestShortFilesAreRead(t *testing.T) {
	for file, want := range map[string]string{
		"": "", "a": "a", "\n": "\n", "\r": "\n", "\xef\xbb\xbf": "", "\xff\xfe": "", "\xff\xfea\x00": "a", "é": "é",
	} {
		if got, err := Decode([]byte(file)); err != nil || string(got) != want {
			t.Errorf("%q: got %q, %v, want %q", file, got, err, want)
		}
	}
}

func TestUnsupportedFilesAreRefusedWithAReason(t *testing.T) {
	long := strings.Repeat("0123456789\r\n", 10_000)
	for file, want := range map[string]string{
		"a\r\nb\r\nGr\xfc\xdfe\r\n": "line 3: the byte 0xFC is not UTF-8",
		long + "\xe4":               "line 10001: the byte 0xE4 is not UTF-8",
		"\xef\xbb\xbf\n\xe4\xb8":    "line 2: the byte 0xE4 is not UTF-8",
		"PK\x03\x04\x14\x00":        "save the sheet as CSV",
		"\x1f\x8b\x08\x00":          "gunzip",
	} {
		if _, err := Decode([]byte(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.30q: got %v, want %q", file, err, want)
		}
	}
}

func TestErrorsOfTheFileArePassedOn(t *testing.T) {
	broken := errors.New("broken")
	for _, text := range []string{"", "a", "a long beginning"} {
		r := NewReader(io.MultiReader(strings.NewReader(text), iotest.ErrReader(broken)))
		if _, err := io.ReadAll(r); !errors.Is(err, broken) {
			t.Errorf("after %q: got %v, want %v", text, err, broken)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\xff\xfea\x00\r\x00\n\x00"))
	f.Add([]byte("a\r\rb\n"))
	f.Fuzz(func(t *testing.T, file []byte) {
		text, err := Decode(file)
		if bytes.ContainsRune(text, '\r') {
			t.Fatalf("%q: %q has a CR", file, text)
		}
		if err != nil || bytes.HasPrefix(text, []byte("\ufeff")) {
			return
		}
		if again, err := Decode(text); err == nil && !bytes.Contains(text, []byte{0}) && !bytes.Equal(again, text) {
			t.Fatalf("%q: %q, and then %q", file, text, again)
		}
	})
}

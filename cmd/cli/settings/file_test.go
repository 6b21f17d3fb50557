package settings

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"

	"kvferry/internal/printable"
)

func encode(t *testing.T, e encoding.Encoding, text string) string {
	t.Helper()
	file, err := e.NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

func TestByteOrderMarksAndLineEndsChangeNothing(t *testing.T) {
	for _, tc := range []struct{ name, text, wantErr string }{
		{"comments", "# café\u00a0🚢\n\nname: a # why\n# how\ncluster: |\n  c\njoin:\n  - a\n  - b:1\n", "<nil>"},
		{"JSON with tabs", "{\n\t\"name\": \"a\"\n}\n", "<nil>"},
		{"a large file", "name: a\n#" + strings.Repeat("x", fileBytesMost*3/4), "<nil>"},
		{"too large a file", "name: a\n#" + strings.Repeat("x", fileBytesMost), "want at most 1048576 bytes"},
		{"an unknown key", "# why\n\nnam: a\n", "f.yaml:3: nam: unknown key"},
		{"a tab", "join:\n\t- a\n", "line 2 is indented with a tab"},
		{"a Markdown fence", "```yaml\nname: a\n```\n", "line 1 has a Markdown fence"},
		{"a no-break space after a colon", "name: a\ncluster:\u00a0b\n", "line 2 has a no-break space"},
		{"a no-break space before a comment", "name: a\nengine-socket: s\u00a0# why\n", "f.yaml:2: engine-socket: got a no-break space"},
	} {
		want := load(t, tc.text)
		if !strings.Contains(fmt.Sprint(want.Err()), tc.wantErr) {
			t.Errorf("%s: got %v, want %s", tc.name, want.Err(), tc.wantErr)
		}
		for _, e := range []encoding.Encoding{
			unicode.UTF8, unicode.UTF8BOM, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
		} {
			for _, end := range []string{"\n", "\r\n"} {
				got := load(t, encode(t, e, strings.ReplaceAll(tc.text, "\n", end)))
				if !reflect.DeepEqual(got.Values(), want.Values()) || got.Err() != want.Err() {
					t.Errorf("%s in %v with %q: got %v and %v, want %v and %v", tc.name, e, end, got.Values(), got.Err(), want.Values(), want.Err())
				}
			}
		}
	}
}

func TestAnUnreadableFileIsRefusedByName(t *testing.T) {
	for _, tc := range []struct{ name, file, want string }{
		{"Windows-1252", "name: a\n# caf\xe9\n", "UTF-8"},
		{"UTF-16 without a mark", encode(t, unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), "name: a\n"), "control characters"},
		{"UTF-32", encode(t, utf32.UTF32(utf32.LittleEndian, utf32.UseBOM), "name: a\n"), "control characters"},
		{"gzip", "\x1f\x8b\x08\x00", "control characters"},
		{"ZIP", "PK\x03\x04\x14\x00", "control characters"},
		{"PDF", "%PDF-1.7\n%\xe2\xe3\xcf\xd3\n", "UTF-8"},
	} {
		got := fmt.Sprint(load(t, tc.file).Err())
		if !strings.HasPrefix(got, "f.yaml: ") || !strings.Contains(got, tc.want) || printable.Text(got) != got {
			t.Errorf("%s: got %q, want printable text with the file's name and %q", tc.name, got, tc.want)
		}
	}
	dir := t.TempDir()
	if err := load(t, "", "--config="+dir).Err(); fmt.Sprint(err) != dir+": is a directory" {
		t.Errorf("a directory: got %v", err)
	}
}

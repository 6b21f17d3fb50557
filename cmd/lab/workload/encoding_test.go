package workload

import (
	"fmt"
	"math"
	"os"
	"slices"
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

// read reads a file named t.
func read(t *testing.T, file string) ([]Request, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	if err := os.WriteFile("t", []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	return Read("t", math.MaxInt, 1)
}

func TestByteOrderMarksAndLineEndsChangeNothing(t *testing.T) {
	for _, tc := range []struct{ name, text, wantErr string }{
		{"CSV", azureSample, "<nil>"},
		{"a title and tabs", "Café 🚢\n\n" + rewrite(t, azureSample, ",", "\t"), "<nil>"},
		{"a field of two lines", rewrite(t, azureSample, "Tokens\n", "Tokens,Notes\n", ",10\n", ",10,\"a\nb\"\n"), "<nil>"},
		{"a wrong row", rewrite(t, azureSample, "3180", "x"), "t: line 3: ContextTokens"},
		{"no header", "\na,b\n", `t: line 2 begins with "a,b"`},
		{"JSON", mooncakeSample, "<nil>"},
		{"a trailing comma", "\n" + rewrite(t, mooncakeSample, "9]", "9],\n"), "t: line 4: got a trailing comma"},
	} {
		want, wantErr := read(t, tc.text)
		if !strings.HasPrefix(fmt.Sprint(wantErr), tc.wantErr) {
			t.Errorf("%s: got %v, want %s", tc.name, wantErr, tc.wantErr)
		}
		for _, e := range []encoding.Encoding{
			unicode.UTF8, unicode.UTF8BOM, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
		} {
			for _, end := range []string{"\n", "\r\n"} {
				got, err := read(t, encode(t, e, strings.ReplaceAll(tc.text, "\n", end)))
				if !slices.Equal(got, want) || fmt.Sprint(err) != fmt.Sprint(wantErr) {
					t.Errorf("%s in %v with %q: got %v and %v, want %v and %v", tc.name, e, end, got, err, want, wantErr)
				}
			}
		}
	}
}

func TestAnUnreadableFileIsRefusedByName(t *testing.T) {
	wide := utf32.UTF32(utf32.LittleEndian, utf32.UseBOM)
	for _, tc := range []struct{ name, file, want string }{
		{"CSV in Windows-1252", rewrite(t, azureSample, "3180", "3\xa0180"), "invalid UTF-8"},
		{"JSON in Windows-1252", mooncakeSample + "\xa0" + mooncakeSample, "invalid UTF-8"},
		{"UTF-16 without a mark", encode(t, unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), azureSample), "line 2: TIMESTAMP"},
		{"CSV in UTF-32", encode(t, wide, azureSample), "line 2: TIMESTAMP"},
		{"JSON in UTF-32", encode(t, wide, mooncakeSample), "line 1 begins with"},
		{"gzip", "\x1f\x8b\x08\x00", "invalid UTF-8"},
		{"ZIP", "PK\x03\x04\x14\x00", "line 1 begins with"},
		{"PDF", "%PDF-1.7\n%\xe2\xe3\xcf\xd3\n", "invalid UTF-8"},
		{"lone CRs", rewrite(t, azureSample, "\n", "\r"), "line 1: got a carriage return"},
		{"a lone CR after the header", rewrite(t, azureSample, "Tokens\n", "Tokens\r"), "line 1: got a carriage return"},
		{"a lone CR between short rows", rewrite(t, azureSample, "GeneratedTokens", "a,b,c", ",10\n", ",10\r"), "line 2: got a carriage return"},
		{"a no-break space in JSON", rewrite(t, mooncakeSample, " 1100", "\u00a01100"), "line 2: invalid character"},
		{"only a header", azureHeader + "\n", "no requests"},
	} {
		_, err := read(t, tc.file)
		got := fmt.Sprint(err)
		if !strings.HasPrefix(got, "t: ") || !strings.Contains(got, tc.want) || printable.Text(got) != got {
			t.Errorf("%s: got %q, want printable text with the file's name and %q", tc.name, got, tc.want)
		}
	}
	for _, name := range []string{t.TempDir(), "missing"} {
		if _, err := Read(name, 1, 1); !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("got %v, want an error that names %s", err, name)
		}
	}
}

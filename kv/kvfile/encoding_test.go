package kvfile

import (
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"

	"kvferry/internal/printable"
	"kvferry/kv"
)

func encode(t *testing.T, e encoding.Encoding, text string) string {
	t.Helper()
	file, err := e.NewEncoder().String(text)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

// read reads a file named f.yaml.
func read(t *testing.T, file string) (*kv.Deployment, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	if err := os.WriteFile("f.yaml", []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	return ReadFile("f.yaml")
}

func TestByteOrderMarksAndLineEndsChangeNothing(t *testing.T) {
	comments := strings.Repeat("# modèle\u00a0🚢\n\n", 200) // longer than the buffers of the YAML library
	for _, tc := range []struct{ name, text, wantErr string }{
		{"YAML", everything, "<nil>"},
		{"JSON with tabs", asJSON, "<nil>"},
		{"comments", comments + strings.ReplaceAll(validFile, "\n", " # why\n# how\n"), "<nil>"},
		{"a wrong value", comments + replace("nhd", "x"), "f.yaml:410: layout"},
		{"wrong syntax", comments + replace("nhd", "a: b"), "f.yaml: yaml: line 410"},
	} {
		want, wantErr := read(t, tc.text)
		if !strings.HasPrefix(fmt.Sprint(wantErr), tc.wantErr) {
			t.Errorf("%s: got %v, want %s", tc.name, wantErr, tc.wantErr)
		}
		for _, e := range []encoding.Encoding{
			unicode.UTF8, unicode.UTF8BOM, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
		} {
			for _, end := range []string{"\n", "\r\n", "\r"} {
				got, err := read(t, encode(t, e, strings.ReplaceAll(tc.text, "\n", end)))
				if !reflect.DeepEqual(got, want) || fmt.Sprint(err) != fmt.Sprint(wantErr) {
					t.Errorf("%s in %v with %q: got %+v and %v, want %+v and %v", tc.name, e, end, got, err, want, wantErr)
				}
			}
		}
	}
}

func TestAnUnreadableFileIsRefusedByName(t *testing.T) {
	for _, tc := range []struct{ name, file, want string }{
		{"Windows-1252", replace("id: m", "id: mod\xe8le"), "UTF-8"},
		{"UTF-16 without a mark", encode(t, unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), validFile), "control characters"},
		{"UTF-32", encode(t, utf32.UTF32(utf32.LittleEndian, utf32.UseBOM), validFile), "control characters"},
		{"gzip", "\x1f\x8b\x08\x00", "control characters"},
		{"ZIP", "PK\x03\x04\x14\x00", "control characters"},
		{"PDF", "%PDF-1.7\n%\xe2\xe3\xcf\xd3\n", "UTF-8"},
		{"a Markdown fence", "```yaml\n" + validFile + "```\n", "line 1 has a Markdown fence"},
		{"tabs", strings.ReplaceAll(validFile, "  ", "\t"), "line 2 is indented with a tab"},
		{"a no-break space after a colon", replace("tp: 2", "tp:\u00a02"), "no-break space"},
		{"a no-break space after a count", replace("layers: 4", "layers: 4\u00a0"), "no-break space"},
		{"a no-break space before a comment", replace("id: m", "id: m\u00a0# why"), "no-break space"},
	} {
		_, err := read(t, tc.file)
		got := fmt.Sprint(err)
		if !strings.HasPrefix(got, "f.yaml:") || !strings.Contains(got, tc.want) || printable.Text(got) != got {
			t.Errorf("%s: got %q, want printable text with the file's name and %q", tc.name, got, tc.want)
		}
	}
	for _, name := range []string{t.TempDir(), "missing"} {
		if _, err := ReadFile(name); !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("got %v, want an error that names %s", err, name)
		}
	}
}

// A copy from a page may have a no-break space or a tab in place of any space.
func TestAPastedFileIsReadOrItsFaultIsNamed(t *testing.T) {
	want, _ := read(t, validFile)
	files := map[string]string{"```\n" + validFile: "Markdown fence", validFile + "```\n": "Markdown fence"}
	for i, c := range validFile {
		if c == ' ' {
			files[validFile[:i]+"\u00a0"+validFile[i+1:]] = "no-break space"
		}
		if c == '\n' && i+1 < len(validFile) {
			files[validFile[:i+1]+"\t"+strings.TrimLeft(validFile[i+1:], " ")] = "indented with a tab"
		}
	}
	for text, cause := range files {
		for _, file := range []string{text, encode(t, unicode.UTF16(unicode.LittleEndian, unicode.UseBOM), strings.ReplaceAll(text, "\n", "\r\n"))} {
			got, err := Parse("f.yaml", []byte(file))
			if !reflect.DeepEqual(got, want) && !strings.Contains(fmt.Sprint(err), cause) {
				t.Errorf("%q: got %v, want %q", text, err, cause)
			}
		}
	}
	if _, err := read(t, strings.TrimRight(asJSON, "}\n")); err == nil || strings.Contains(err.Error(), "tab") {
		t.Errorf("JSON with tabs and without its end: got %v, want an error that spares the tabs", err)
	}
}

package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Every command in docs/kv.md succeeds, and every YAML block is a file that a later command reads. The first
// line of a YAML block is a comment with its file name.
func TestTheCommandsOfTheCacheLayoutPageSucceed(t *testing.T) {
	page, err := os.ReadFile("../../docs/kv.md")
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	unread, commands := map[string]bool{}, 0
	for _, block := range regexp.MustCompile("(?s)```(\\w*)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		switch language, text := block[1], block[2]; language {
		case "text":
		case "yaml":
			name, _, _ := strings.Cut(strings.TrimPrefix(text, "# "), "\n")
			if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			unread[name] = true
		case "sh":
			for line := range strings.Lines(text) {
				var args []string
				for _, word := range regexp.MustCompile(`('[^']*'|\S)+`).FindAllString(line, -1)[1:] {
					args = append(args, strings.ReplaceAll(word, "'", ""))
				}
				if code, stdout, stderr := kvferry(args...); code != 0 || stdout == "" {
					t.Errorf("%sgot exit code %d, want 0 and output:\n%s%s", line, code, stdout, stderr)
				}
				for _, arg := range args {
					delete(unread, arg)
				}
				commands++
			}
		default:
			t.Errorf("got a block in language %q, want sh, yaml or text:\n%s", language, text)
		}
	}
	if commands == 0 || len(unread) > 0 {
		t.Errorf("ran %d commands, want some; files that no command reads: %v", commands, unread)
	}
}

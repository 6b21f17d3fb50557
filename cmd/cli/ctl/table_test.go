package ctl

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestTablesFitAndLoseOnlyOptionalColumns(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		word := rapid.StringMatching(`[a-z0-9]{1,64}|[a-z]{64}|日{1,30}`)
		s := &screen{width: rapid.IntRange(64, 400).Draw(t, "width")}
		table := newTable("A", "B", "C?", "D", "WHY")
		var needed []string
		for _, row := range rapid.SliceOfN(rapid.SliceOfN(word, 4, 20), 1, 4).Draw(t, "rows") {
			table.add(row[0], row[1], row[2], row[3], strings.Join(row[4:], " "))
			needed = slices.Concat(needed, row[:2], row[3:])
		}
		s.table(table, "")
		text := strings.Join(s.lines, "\n")
		if slices.ContainsFunc(s.lines, func(line string) bool { return columnsOf(line) > s.width && strings.Contains(line, " ") }) {
			t.Fatalf("too wide:\n%s", text)
		}
		if slices.ContainsFunc(needed, func(word string) bool { return !strings.Contains(text, word) }) {
			t.Fatalf("a word is cut or lost:\n%s", text)
		}
	})
}

func TestWideTablesHaveOneLinePerRow(t *testing.T) {
	s, table := &screen{width: 200}, newTable("ROOM", "REQUEST?", "WHY")
	table.add(1, "日本", "waits for pages")
	s.table(table, "")
	if want := []string{"ROOM  REQUEST  WHY", "1     日本     waits for pages"}; !slices.Equal(s.lines, want) {
		t.Errorf("got %q, want %q", s.lines, want)
	}
}

func TestWatchKeepsBothEndsOfATallOutput(t *testing.T) {
	if got, want := strings.Join(shorten(strings.Split("abcdefghij", ""), 6), " "), "a b c ... 5 more lines ... i j"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDurations(t *testing.T) {
	for seconds, want := range map[float64]string{-1: "0us", 0.0009996: "1ms", 0.01234: "12.3ms", 0.9996: "1s", 61: "1m01s", 3700: "1h01m", 90000: "1d01h"} {
		if got := duration(seconds); got != want {
			t.Errorf("%v s: got %s, want %s", seconds, got, want)
		}
	}
}

package rules

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// phrases identifies each licence by wording that only its text has.
var phrases = []struct{ licence, has, lacks string }{
	{"Apache-2.0", `Apache License,? +Version 2\.0`, ""},
	{"BSD-2-Clause", `Redistribution and use in source and binary forms`, `(Neither the name|names of its contributors)`},
	{"BSD-3-Clause", `Redistribution and use in source and binary forms.*(Neither the name|names of its contributors)`, ""},
	{"ISC", `Permission to use, copy, modify, and(/or)? distribute this software for any purpose`, ""},
	{"MIT", `Permission is hereby granted, free of charge`, ""},
	{"MPL-2.0", `Mozilla Public License,? +[Vv]ersion 2\.0`, ""},
}

// licencesOf returns the licences whose text is in a module's licence file, as NOTICE
// writes them.
func licencesOf(text string) string {
	text = strings.Join(strings.Fields(text), " ")
	var found []string
	for _, p := range phrases {
		if regexp.MustCompile(p.has).MatchString(text) && (p.lacks == "" || !regexp.MustCompile(p.lacks).MatchString(text)) {
			found = append(found, p.licence)
		}
	}
	return strings.Join(found, " and ")
}

// linkedModules returns the modules whose code is in the program, with the folders that
// hold them.
func linkedModules(t *testing.T) map[string]string {
	t.Helper()
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{.Path}} {{.Dir}}{{end}}", "kvferry/cmd/kvferry")
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	modules := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if path, dir, ok := strings.Cut(strings.TrimSpace(line), " "); ok && path != "kvferry" {
			modules[path] = dir
		}
	}
	return modules
}

// NOTICE lists the modules that the program links, each with the licence in its folder,
// and repeats the copyright lines of their own notices.
func TestNoticeNamesWhatTheProgramLinks(t *testing.T) {
	notice, err := os.ReadFile("../../NOTICE")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^    (\S+\.\S+/\S+) +(\S.*)$`).FindAllStringSubmatch(string(notice), -1) {
		listed[m[1]] = m[2]
	}
	linked := linkedModules(t)
	for module, dir := range linked {
		files, err := filepath.Glob(filepath.Join(dir, "LICEN[SC]E*"))
		if err != nil || len(files) == 0 {
			t.Errorf("%s has no licence file: the program must not link it", module)
			continue
		}
		text, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		if licence := licencesOf(string(text)); licence == "" {
			t.Errorf("%s: the licence in %s is unknown to this test: read it, and add it to phrases", module, files[0])
		} else if listed[module] != licence {
			t.Errorf("NOTICE gives the licence %q for a linked module, want the line\n    %-50s %s", listed[module], module, licence)
		}
		own, err := filepath.Glob(filepath.Join(dir, "NOTICE*"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range own {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, line := range regexp.MustCompile(`(?m)^Copyright .*$`).FindAllString(string(text), -1) {
				if !strings.Contains(string(notice), line) {
					t.Errorf("NOTICE lacks a line of %s: %s", file, line)
				}
			}
		}
	}
	for module := range listed {
		if _, ok := linked[module]; !ok {
			t.Errorf("NOTICE lists %s, which the program does not link: remove the line", module)
		}
	}
}

func TestLicencesAreRecognized(t *testing.T) {
	const bsd = "Redistribution and use in source\nand binary forms, with or without modification"
	for text, want := range map[string]string{
		"Apache License\n   Version 2.0, January 2004": "Apache-2.0",
		bsd:                                  "BSD-2-Clause",
		bsd + "\nNeither the name of Google": "BSD-3-Clause",
		"Permission is hereby granted, free of charge. Apache License, Version 2.0": "Apache-2.0 and MIT",
		"All rights reserved.": "",
	} {
		if got := licencesOf(text); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
	if !slices.IsSortedFunc(phrases, func(a, b struct{ licence, has, lacks string }) int { return strings.Compare(a.licence, b.licence) }) {
		t.Error("phrases must be sorted by licence name, as in NOTICE")
	}
}

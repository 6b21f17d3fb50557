package main

import (
	"encoding/xml"
	"fmt"
	"os"
	"regexp"
	"strings"
)

const pythonSuite = "scripts/python-checks"

// pytestsPlace matches what pytest puts around the reason for a skip, of a test or of a whole file.
var pytestsPlace = regexp.MustCompile(`^\S+:\d+: |^\(.*?Skipped: |["']\)$`)

// readJUnit returns the results in a file that pytest --junitxml has written.
func readJUnit(path string) (all []result, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	type note struct {
		Text string `xml:",chardata"`
	}
	var report struct {
		Cases []struct {
			Module   string `xml:"classname,attr"`
			Name     string `xml:"name,attr"`
			Failures []note `xml:"failure"`
			Errors   []note `xml:"error"`
			Skipped  *note  `xml:"skipped"`
		} `xml:"testsuite>testcase"`
	}
	if err := xml.Unmarshal(text, &report); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	for _, c := range report.Cases {
		r := result{passed, id{pythonSuite, strings.TrimPrefix(c.Module+"."+c.Name, ".")}, ""}
		if len(c.Failures)+len(c.Errors) > 0 {
			r.outcome = failed
		} else if c.Skipped != nil {
			r.outcome, r.detail = skipped, pytestsPlace.ReplaceAllString(c.Skipped.Text, "")
		}
		all = append(all, r)
	}
	return all, nil
}

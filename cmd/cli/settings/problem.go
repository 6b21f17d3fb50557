package settings

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"github.com/xrash/smetrics"
)

// origin is where a value came from. The zero value stands for a default.
type origin struct {
	Source string // a flag, a variable or a path
	Line   int    // 0 unless Source is a path
}

func (o origin) String() string {
	if o.Line == 0 {
		return o.Source
	}
	return fmt.Sprintf("%s:%d", o.Source, o.Line)
}

// problem is one reason to reject the settings.
type problem struct {
	from      origin
	key, text string
}

func (p problem) Error() string {
	parts := []string{p.from.String(), p.key, p.text}
	if p.from.Source == "--"+p.key {
		parts[1] = ""
	}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ": ")
}

// reject records a problem with a key, unless err is nil.
func (s *Settings) reject(name string, err error) {
	if err != nil {
		s.problems = append(s.problems, problem{s.origins[name], name, err.Error()})
	}
}

// Err returns all problems found so far, one per line, or nil.
func (s *Settings) Err() error {
	switch len(s.problems) {
	case 0:
		return nil
	case 1:
		return s.problems[0]
	}
	slices.SortStableFunc(s.problems, func(a, b problem) int { return cmp.Compare(a.from.Line, b.from.Line) })
	lines := []string{fmt.Sprintf("%d problems in the settings:", len(s.problems))}
	for _, p := range s.problems {
		lines = append(lines, p.Error())
	}
	return errors.New(strings.Join(lines, "\n  "))
}

// attribute converts an error of the node to a problem with the key that the error names first. The node
// names a setting as "SUBJECT: got" or "SUBJECT is". If it names none, the problem has no key.
func (s *Settings) attribute(err error) problem {
	text := err.Error()
	found, first := problem{text: text}, len(text)
	for _, k := range s.keys() {
		subject := cmp.Or(k.subject, strings.ReplaceAll(k.name, "-", " "))
		at := regexp.MustCompile(`(^|: )` + subject + `(: got| is) `).FindStringIndex(text)
		if at != nil && at[0] < first {
			rest, _, _ := strings.Cut(text[at[1]:], "\n") // further lines are about other settings
			found, first = problem{s.origins[k.name], k.name, "got " + rest}, at[0]
		}
	}
	return found
}

// Explain adds the origin of the offending value to an error of node.Start, if the error names a setting.
func (s *Settings) Explain(err error) error {
	if p := s.attribute(err); p.from != (origin{}) {
		return p
	}
	return err
}

// ExplainFlag rewords a flag parsing error in the style of this package's other errors. It knows the flags
// that AddFlags registers.
func ExplainFlag(err error) error {
	s := defaults()
	if e, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		if k, ok := s.key(e.GetFlag().Name); ok {
			return fmt.Errorf("--%s: %w", k.name, k.mismatch(strconv.Quote(e.GetValue())))
		}
	}
	if e, ok := errors.AsType[*pflag.NotExistError](err); ok {
		if similar := s.misspelled(e.GetSpecifiedName()); similar != "" {
			return fmt.Errorf("%w: did you mean --%s?", err, similar)
		}
	}
	return err
}

// editsMost is how far a misspelled name may be from its key. Swapping two letters takes two edits.
const editsMost = 2

// misspelled returns the key that is closest to name, or "" if none is close.
func (s *Settings) misspelled(name string) (closest string) {
	least := editsMost + 1
	for _, k := range s.keys() {
		if edits := smetrics.WagnerFischer(name, k.name, 1, 1, 1); edits < least {
			closest, least = k.name, edits
		}
	}
	return closest
}

// advice returns what to write instead of an unknown key.
func (s *Settings) advice(name string) string {
	name = normalize(name)
	if similar := s.misspelled(name); similar != "" {
		return "did you mean " + similar + "?"
	}
	var related []string
	for _, k := range s.keys() {
		if strings.Contains("-"+k.name+"-", "-"+name+"-") || strings.Contains("-"+name+"-", "-"+k.name+"-") {
			related = append(related, k.name)
		}
	}
	if related == nil {
		return `want one of those in "kvferry config example"`
	}
	return "did you mean " + strings.Join(related, " or ") + "?"
}

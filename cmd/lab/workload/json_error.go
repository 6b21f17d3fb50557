package workload

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
)

var (
	notFinite = regexp.MustCompile(`^(?i:NaN|Inf(?:inity)?)\b`)
	pythonic  = regexp.MustCompile(`^(?:None|True|False)\b`)
	lastKey   = regexp.MustCompile(`(?s)^.*"(\w{1,40})"\s*:`)
)

// explainJSON names the habit that has made a text invalid at the start of after. If it knows none, it returns err.
// before is the part of the same request that precedes the fault.
func explainJSON(err error, before, after []byte, array bool) error {
	before = bytes.TrimSpace(before)
	begins := func(prefix string) bool { return bytes.HasPrefix(after, []byte(prefix)) }
	switch word := notFinite.Find(after); {
	case word != nil:
		field := []byte("a value")
		if key := lastKey.FindSubmatch(before); key != nil {
			field = key[1]
		}
		return fmt.Errorf("%s is %s, which JSON does not have, want a number", field, word)
	case (begins("}") || begins("]")) && (bytes.HasSuffix(before, []byte(",")) || array && len(before) == 0):
		return fmt.Errorf("got a trailing comma before %q, which JSON does not allow: remove it", after[0])
	case begins(",") && len(before) == 0 && !array:
		return errors.New("got a comma after a request: remove it, or put all requests between [ and ]")
	case pythonic.Match(after):
		return fmt.Errorf("got %s, as Python prints it, want JSON: write the file with json.dumps", pythonic.Find(after))
	case begins("'"):
		return errors.New("got a single quote, as Python prints it, want double quotes: write the file with json.dumps")
	case begins("//"), begins("/*"), begins("#"):
		return errors.New("got a comment, which JSON does not allow: remove it")
	case begins(markdownFence):
		return errFence
	}
	return err
}

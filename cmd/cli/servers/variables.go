package servers

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// variable is one that a plug-in reads itself, and not its node.
type variable struct {
	name    string
	accepts func(value string) bool
	want    string
}

// The sizes of a ring that python/kvferry/limits.py allows.
const ringMiBLeast, ringMiBMost = 8, 16 << 10

var ringSize = variable{"KVFERRY_RING_MIB", isRingSize, fmt.Sprintf("a whole number from %d to %d", ringMiBLeast, ringMiBMost)}

var hostOutbox = variable{"KVFERRY_HOST_OUTBOX", isZeroOrOne, "0 or 1"}

var trustRouter = variable{"KVFERRY_TRUST_ROUTER", isZeroOrOne, "0 or 1"}

var unlikeModels = variable{"KVFERRY_UNLIKE_MODELS", isZeroOrOne, "0 or 1"}

func isZeroOrOne(value string) bool { return slices.Contains([]string{"", "0", "1"}, value) }

func isRingSize(value string) bool {
	n, err := strconv.ParseUint(strings.TrimSpace(value), 10, 32)
	return value == "" || err == nil && ringMiBLeast <= n && n <= ringMiBMost
}

func isSeconds(value string) bool {
	seconds, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
	return err == nil && seconds > 0 && !math.IsInf(seconds, 0)
}

const pciAddress = `((0x)?[0-9a-f]+:){1,2}(0x)?[0-9a-f]+\.[0-9a-f]+`

var cardEntry = regexp.MustCompile(`(?i)^(` + pciAddress + `=` + pciAddress + `)?$`)

func isCardMapping(value string) bool {
	entries := strings.Split(strings.Join(strings.Fields(value), ""), ",")
	return !slices.ContainsFunc(entries, func(entry string) bool { return !cardEntry.MatchString(entry) })
}

// checkVariables reports all values with which the engine's plug-in does not start.
func (e *engine) checkVariables(v values) error {
	var errs []error
	for _, each := range e.variables {
		value, given := v["$"+each.name]
		if given && !v.hides(each.name) && !each.accepts(value) {
			errs = append(errs, fmt.Errorf("%s: got %q, want %s", each.name, value, each.want))
		}
	}
	return errors.Join(errs...)
}

// hides reports whether a variable may have a value that the command does not show.
func (v values) hides(name string) bool {
	value, given := v["$"+name]
	return !given && v.on(moreVariables) || expansion.MatchString(value)
}

var variableName = regexp.MustCompile(`\b[A-Z]+_[A-Z0-9_]+`)

// hidesAny reports whether a text names a variable that the command hides.
func (v values) hidesAny(text string) bool {
	return slices.ContainsFunc(variableName.FindAllString(text, -1), v.hides)
}

package main

import (
	"regexp"
	"slices"
	"strings"
)

// repeatGo returns a command for each top-level test that has failed. It keeps the flags and the variables of the run, and
// so its seed. A failure outside the tests repeats its package, or the whole run.
func repeatGo(results []result, args, environment []string) (all []result) {
	flags := slices.DeleteFunc(slices.Clone(args), func(arg string) bool {
		return strings.HasPrefix(arg, "./") || strings.HasPrefix(arg, "kvferry/")
	})
	for _, r := range results {
		if r.outcome != failed {
			continue
		}
		words := slices.Concat([]string{r.suite}, flags)
		switch r.test {
		case ofCommand:
			words = args
		case ofPackage:
		default:
			words = append(words, "-run=^"+r.top().test+"$") // of two flags with one name, go test uses the last
		}
		all = append(all, result{repeat, r.id, "(. scripts/goflags.sh; " + shellLine(environment, "go test", words) + ")"})
	}
	return all
}

// repeatPython returns a command for each test function that has failed. A failure outside the tests repeats its file, or all files.
func repeatPython(results []result, environment []string) (all []result) {
	for _, r := range results {
		if r.outcome != failed {
			continue
		}
		var words []string
		names := pythonName.FindAllString(strings.Split(r.test, "[")[0], -1)
		if len(names) > 0 {
			words = []string{"-k", strings.Join(names, " and ")}
		}
		all = append(all, result{repeat, r.id, shellLine(environment, pythonSuite+" --tests", words)})
	}
	return all
}

var (
	pythonName = regexp.MustCompile(`\btest_\w+`)
	// choosing matches the variables that choose tests, their cases or their seeds.
	choosing = regexp.MustCompile(`^(KVFERRY_\w+|RAPID_SEED|AXE_CORE)=.`)
	plain    = regexp.MustCompile(`^[\w./=,:-]+$`)
)

func shellLine(environment []string, program string, args []string) string {
	var words []string
	for _, variable := range environment {
		if choosing.MatchString(variable) {
			name, value, _ := strings.Cut(variable, "=")
			words = append(words, name+"="+quoted(value))
		}
	}
	words = append(words, program)
	for _, arg := range args {
		words = append(words, quoted(arg))
	}
	return strings.Join(words, " ")
}

func quoted(word string) string {
	if plain.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

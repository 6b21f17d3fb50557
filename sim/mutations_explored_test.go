package sim

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// exploredMutations lists the subtest and the fault with which transfer.TestAllInterleavings finds each
// mutation.
var exploredMutations = []struct{ mutation, subtest, fault string }{
	{"done-before-landed", "one pair, revoke closes the grant", "no fault"},
	{"unpin-at-done", "one pair, revoke closes the grant", "no fault"},
	{"first-done-is-all", "two writers, revoke closes the grant", "no fault"},
	{"vote-before-revoke", "two receivers, revoke closes the grant", "no fault"},
	{"decides-alone", "two receivers, revoke closes the grant", "no fault"},
	{"done-once", "one pair, revoke closes the grant", "a message is lost"},
	{"outcome-once", "two receivers, revoke leaves the grant open", "a message is lost"},
	{"excuse-once", "one excused, revoke leaves the grant open", "a message is lost"},
	{"unpin-at-failure", "one pair, revoke closes the grant", "its caller gives up"},
	{"voted-writer-fails", "one pair, revoke closes the grant", "its caller gives up"},
	{"unknown-is-quiet", "two writers, revoke leaves the grant open", "its caller gives up"},
	{"quiet-list-ignored", "two writers, revoke leaves the grant open", "its caller gives up"},
	{"pages-by-promise", "two writers, revoke leaves the grant open", "its caller gives up"},
	{"drain-for-one", "two writers, revoke leaves the grant open", "its caller gives up"},
	{"writer-guesses", "one pair, revoke closes the grant", "dies"},
	{"writer-hopes", "two receivers, revoke leaves the grant open", "dies"},
	{"receiver-hopes", "two receivers, revoke leaves the grant open", "dies"},
	{"fence-not-heard", "one excused, revoke leaves the grant open", "its caller gives up"},
	{"writer-guesses-in-time", "one pair, revoke closes the grant", "is stopped for long"},
	{"repost-without-fence", "one pair, revoke closes the grant", "the session breaks"},
	{"unknown-is-landed", "one pair, revoke closes the grant", "the session breaks"},
	{"missing-ignored", "one pair, revoke closes the grant", "the arrival of a write is lost"},
	{"missing-keeps-vote", "one pair, revoke closes the grant", "the arrival of a write is lost"},
}

// exploredFailure matches a failure of TestAllInterleavings.
var exploredFailure = regexp.MustCompile(`explore_test\.go:\d+: broken in (.*?): (.*)`)

// The exhaustive test of package transfer finds mutations too. KVFERRY_MUTATIONS=all tries every mutation
// of that package in all subtests of TestAllInterleavings.
func TestExhaustiveSearchFindsMutations(t *testing.T) {
	mode := os.Getenv("KVFERRY_MUTATIONS")
	if mode == "" {
		extent.Skip(t, "builds package transfer once more: KVFERRY_MUTATIONS=1")
	}
	outside := func(e edit) bool { return !strings.HasPrefix(e.file, "transfer/") }
	all := slices.DeleteFunc(mutations(), func(m mutation) bool { return m.bug != "" || slices.ContainsFunc(m.edits, outside) })
	binary := buildMutations(t, all, "test -c", "./transfer")
	if mode == "all" {
		for _, m := range all {
			where, what, took := exploreMutation(t, binary, m.name, "")
			t.Logf("%s | %s | %s | %s | %v", m.name, m.rule, where, what, took)
		}
		return
	}
	for _, m := range exploredMutations {
		where, what, took := exploreMutation(t, binary, m.mutation, m.subtest)
		if want := m.subtest + ", " + m.fault; where != want {
			t.Errorf("%s: found in %q (%s), want %q", m.mutation, where, what, want)
			continue
		}
		t.Logf("%s | %s | %s | %v", m.mutation, where, what, took)
	}
}

// exploreMutation returns the case that finds a mutation and the broken rule, or empty strings.
func exploreMutation(t *testing.T, binary mutationBinary, name, subtest string) (where, what string, took time.Duration) {
	t.Helper()
	began := time.Now()
	test := "TestAllInterleavings/" + strings.ReplaceAll(subtest, " ", "_")
	run := exec.Command(string(binary), "-test.run="+test, "-test.failfast", "-snapshots=20000")
	if deadline, ok := t.Deadline(); ok {
		run.Args = append(run.Args, "-test.timeout="+time.Until(deadline).String()) // or a search that hangs would outlive this test
	}
	run.Dir = "../transfer"
	run.Env = append(os.Environ(), mutationEnv+"="+name)
	out, err := run.CombinedOutput()
	took = time.Since(began).Round(10 * time.Millisecond)
	if err == nil {
		return "", "", took
	}
	found := exploredFailure.FindStringSubmatch(string(out))
	if found == nil {
		t.Fatalf("mutation %s: %v\n%.3000s", name, err, out)
	}
	return found[1], found[2], took
}

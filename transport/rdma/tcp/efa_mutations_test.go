package tcp

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// efaMutations are mistakes against the rules of efa_rules_test.go, each with the test that must then fail.
var efaMutations = map[string]struct{ file, right, wrong, test string }{
	"the sender vouches for an ended write": {
		"efa_offer.go", "return !f.write.ended", "return true", "TestEFACountsNothingThatIsReadAfterItsWrite"},
	"the receiver ignores a refused vouch": {
		"efa_offer.go", "h.status == statusLanded && f.failure == nil", "f.failure == nil", "TestEFACountsNothingThatIsReadAfterItsWrite"},
	"the receiver awaits no vouch": {
		"efa_offer.go", "f.unvouched = true", "f.whole = true", "TestEFAWithAPeerThatIsKilledOrStopped"},
	"a failed read goes unnoticed": {
		"efa_offer.go", "failure = c.fetch(", "_ = c.fetch(", "TestEFAEndsASessionAsSilentIfAReadFails"},
	"a revoke awaits no read": {
		"efa_offer.go", "defer g.landing.RUnlock()", "g.landing.RUnlock()", "TestEFAClosesAGrantOnlyAfterItsReads"},
	"a fence cancels no read": {
		"../../../transport/efa/read.go", "case b.open == 0:", "case b.open >= 0:", "TestEFAEndsItsReadsBeforeFenced"},
	"a fence hides a stuck grant": {
		"provider.go", ", OpenLocked: p.stuckLocked", "", "TestEFAKeepsAGrantOpenIfItsReadCannotBeCancelled"},
	"a revoke closes a stuck grant": {
		"provider.go", "closed := !e.stuck.Load()", "closed := true", "TestEFAKeepsAGrantOpenIfItsReadCannotBeCancelled"},
	"frames arrive in a stuck grant": {
		"provider.go", "g.closed || g.stuck.Load()", "g.closed", "TestEFAKeepsAGrantOpenIfItsReadCannotBeCancelled"},
}

// Without KVFERRY_MUTATIONS, this only checks that the mutations still apply.
func TestEachMutationOfEFAFailsATest(t *testing.T) {
	for name, m := range efaMutations {
		t.Run(name, func(t *testing.T) {
			source, err := os.ReadFile(m.file)
			if n := strings.Count(string(source), m.right); n != 1 {
				t.Fatalf("%s has %q %d times, want once (%v)", m.file, m.right, n, err)
			}
			if os.Getenv("KVFERRY_MUTATIONS") == "" {
				return
			}
			overlay := writeOverlay(t, m.file, strings.Replace(string(source), m.right, m.wrong, 1))
			out, _ := exec.Command("go", "test", "-v", "-vet=off", "-overlay", overlay, "-run", "^"+m.test+"$").CombinedOutput()
			if strings.Contains(string(out), "--- SKIP: "+m.test) {
				t.Skipf("%s", out)
			}
			if !strings.Contains(string(out), "--- FAIL: "+m.test) {
				t.Errorf("%s does not fail:\n%s", m.test, out)
			}
		})
	}
}

// writeOverlay returns the value of go's flag -overlay that replaces a file's source.
func writeOverlay(t *testing.T, file, source string) string {
	mutated, overlay := filepath.Join(t.TempDir(), "mutated.go"), filepath.Join(t.TempDir(), "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": map[string]string{file: mutated}})
	err = errors.Join(err, os.WriteFile(mutated, []byte(source), 0o600), os.WriteFile(overlay, text, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return overlay
}

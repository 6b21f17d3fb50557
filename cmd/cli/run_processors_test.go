package cli

import (
	"runtime"
	"testing"
)

func TestRunBoundsItsProcessorsUnlessTheVariableIsSet(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, c := range []struct {
		variable     string
		before, want int
	}{{"", 200, 32}, {"", 8, 8}, {"200", 200, 200}} {
		t.Setenv("GOMAXPROCS", c.variable)
		runtime.GOMAXPROCS(c.before)
		command := newRunCommand()
		command.SetArgs([]string{"--log-level", "none of them"}) // so that no node starts
		command.SilenceErrors, command.SilenceUsage = true, true
		if err := command.Execute(); err == nil {
			t.Fatal("the node has run")
		}
		if got := runtime.GOMAXPROCS(0); got != c.want {
			t.Errorf("with %d processors and GOMAXPROCS=%q: got %d, want %d", c.before, c.variable, got, c.want)
		}
	}
}

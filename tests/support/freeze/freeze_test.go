package freeze

import (
	"bufio"
	"errors"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"
)

const echoVariable = "KVFERRY_TEST_ECHO"

// With echoVariable, the program echoes its input. It does not use the main thread, which gets the signals.
func init() {
	if os.Getenv(echoVariable) == "" {
		return
	}
	runtime.LockOSThread()
	go func() {
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			_, _ = os.Stdout.WriteString("\n")
		}
		os.Exit(0)
	}()
	select {}
}

func TestAFrozenProcessAnswersNothingUntilItContinues(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	answers, output, err := os.Pipe()
	must(err)
	defer answers.Close()
	defer output.Close()
	echo := exec.Command(os.Args[0])
	echo.Env, echo.Stdout = append(os.Environ(), echoVariable+"=1"), output
	questions, err := echo.StdinPipe()
	must(err)
	must(echo.Start())
	defer func() { _ = echo.Process.Kill(); _ = echo.Wait() }()
	ask := func() {
		_, err := io.WriteString(questions, "\n")
		must(err)
	}
	await := func(d time.Duration) error {
		must(answers.SetDeadline(time.Now().Add(d)))
		_, err := answers.Read(make([]byte, 1))
		return err
	}

	ask()
	must(await(limit))
	for round := range 100 {
		Process(t, echo.Process.Pid)
		ask()
		if err := await(5 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("round %d: waiting for an answer ends with %v, want a time-out", round, err)
		}
		must(echo.Process.Signal(syscall.SIGCONT))
		must(await(limit))
	}
}

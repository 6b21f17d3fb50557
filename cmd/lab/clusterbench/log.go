package clusterbench

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"sync/atomic"
)

// logCounts counts entries in the logs of all nodes.
type logCounts struct {
	linksLost, warnings atomic.Int64

	// A restart ends links on purpose. While restarting is set, a lost link counts only if it causes a warning.
	restarting atomic.Bool
}

// add counts one line. It does not decode the JSON, which would take processor time from the nodes.
func (c *logCounts) add(line []byte) {
	has := func(text string) bool { return bytes.Contains(line, []byte(text)) }
	warning := has(`"level":"warn"`) || has(`"level":"error"`)
	if warning {
		c.warnings.Add(1)
	}
	if (has(`"msg":"link down"`) || has(`"msg":"link lost"`)) && (warning || !c.restarting.Load()) {
		c.linksLost.Add(1)
	}
}

// logReader receives the standard error of one node.
type logReader struct {
	counts  *logCounts
	path    string // if set, the file to append to
	partial []byte // the start of the next line
	plain   string // the first line that is not a log entry, such as a startup error or a panic
}

func (r *logReader) Write(b []byte) (int, error) {
	r.partial = append(r.partial, b...)
	whole := bytes.LastIndexByte(r.partial, '\n') + 1
	for line := range bytes.Lines(r.partial[:whole]) {
		r.counts.add(line)
		if line[0] != '{' && r.plain == "" {
			r.plain = string(bytes.TrimSpace(line))
		}
	}
	r.partial = r.partial[whole:]
	if r.path == "" {
		return len(b), nil
	}
	f, err := os.OpenFile(r.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		// A failed Write closes the pipe, so the node dies at its next log line. Keep the cause for explain.
		r.plain = err.Error()
		return 0, err
	}
	n, err := f.Write(b)
	return n, cmp.Or(err, f.Close())
}

// explain adds the node's own message to the error of its exit.
func (r *logReader) explain(exit error) error {
	if exit == nil || r.plain == "" {
		return exit
	}
	return fmt.Errorf("%w: %s", exit, r.plain)
}

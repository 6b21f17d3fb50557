package cluster

import (
	"bytes"
	"fmt"
	"log"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// bridge returns a logger that forwards memberlist's lines, "[LEVEL] memberlist: text", to zap. The leaving
// channel closes when this node begins to stop. From then on, all lines are logged at debug level, because
// memberlist mistakes the closing ports for a network fault. remedy is Config.Remedy.
func bridge(to *zap.Logger, leaving <-chan struct{}, load *loadMeter, remedy string) *log.Logger {
	return log.New(&bridgeWriter{to: to.WithOptions(zap.WithCaller(false)), leaving: leaving, load: load, remedy: remedy}, "", 0)
}

// warnAgain is how long repeats of a warning are suppressed. A partly broken network causes the same warning
// for every probe.
const warnAgain = time.Minute

// warningsMost limits how many logged warnings are remembered.
const warningsMost = 1024

type bridgeWriter struct {
	to      *zap.Logger
	leaving <-chan struct{} // closed when this node begins to leave
	load    *loadMeter
	remedy  string
	again   recentKeys
}

// recentKeys remembers keys, such as logged warnings, for warnAgain. The zero value is ready to use.
type recentKeys struct {
	mu sync.Mutex
	at map[string]time.Time
}

// has reports whether a key was recorded within warnAgain.
func (l *recentKeys) has(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok := l.at[key]
	return ok && time.Since(at) < warnAgain
}

// checkAndRecord reports whether a warning was recorded within warnAgain. If not, it records the warning.
func (l *recentKeys) checkAndRecord(warning string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at, ok := l.at[warning]; ok && time.Since(at) < warnAgain {
		return true
	}
	l.recordLocked(warning)
	return false
}

// record records a key anew.
func (l *recentKeys) record(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordLocked(key)
}

func (l *recentKeys) recordLocked(key string) {
	if l.at == nil || len(l.at) >= warningsMost {
		l.at = map[string]time.Time{}
	}
	l.at[key] = time.Now()
}

// hints holds advice for memberlist's warnings, by their prefix.
var hints = map[string]string{
	"Refuting a suspect message": noAnswer,
	"Refuting a dead message":    noAnswer,
	"Was able to connect to":     ": its answers by UDP do not arrive: " + checkAdvertise,
}

const (
	noAnswer       = ": unless this node was stopped for a while, its answers do not reach other nodes: " + checkAdvertise
	checkAdvertise = "check that --advertise is an address of this node, and that no firewall is between the nodes"
)

var bridgeLevels = map[string]zapcore.Level{
	"DEBUG": zapcore.DebugLevel,
	"INFO":  zapcore.InfoLevel,
	"WARN":  zapcore.WarnLevel,
	"ERR":   zapcore.ErrorLevel,
	"ERROR": zapcore.ErrorLevel,
}

// Write logs one line. It never fails.
func (w *bridgeWriter) Write(line []byte) (int, error) {
	text, level := bytes.TrimSpace(line), zapcore.InfoLevel
	if len(text) > 0 && text[0] == '[' {
		if end := bytes.IndexByte(text, ']'); end > 0 {
			if l, ok := bridgeLevels[string(text[1:end])]; ok {
				level, text = l, bytes.TrimSpace(text[end+1:])
			}
		}
	}
	text = bytes.TrimPrefix(text, []byte("memberlist: "))
	select {
	case <-w.leaving:
		w.to.Debug(string(text))
		return len(line), nil
	default:
	}
	if bytes.HasPrefix(text, []byte("Failed fallback TCP ping")) {
		level = zapcore.InfoLevel // this line repeats while a node is unresponsive; the link to that node has already logged a warning
	}
	if bytes.HasPrefix(text, []byte("Was able to connect to")) && w.load.patience(time.Now()) > 0 {
		level = zapcore.DebugLevel // the answer by UDP is only late
	}
	// Ignore a trailing port number when detecting repeats, because it changes with each connection.
	if level >= zapcore.WarnLevel && w.again.checkAndRecord(strings.TrimRight(string(text), "0123456789")) {
		return len(line), nil
	}
	if _, from, _ := bytes.Cut(text, []byte(" from=")); w.remedy != "" && len(from) > 0 && isAboutKeys(string(text)) {
		text = fmt.Appendf(nil, "refusing a node at %s: if it is one of your servers, %s", from, w.remedy)
	}
	for sign, hint := range hints {
		if bytes.HasPrefix(text, []byte(sign)) {
			text = append(bytes.Clone(text), hint...)
		}
	}
	if entry := w.to.Check(level, string(text)); entry != nil {
		entry.Write()
	}
	return len(line), nil
}

package cli

import (
	"encoding/json"
	"errors"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/actors/observe"
	"kvferry/cmd/cli/settings"
	decide "kvferry/engine"
	"kvferry/messages"
)

// transcript records writes. It is safe for concurrent use.
type transcript struct {
	mu            sync.Mutex
	text          strings.Builder
	writes, split int // split counts those that end within a line
	failNext      bool
}

func (w *transcript) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failNext {
		w.failNext = false
		return 0, errors.New("disk full")
	}
	if w.writes++; p[len(p)-1] != '\n' {
		w.split++
	}
	return w.text.Write(p)
}

func (w *transcript) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.String()
}

func endedRoom(complete bool) []*decide.Report {
	r := &decide.Report{}
	r.Outcome, r.Called, r.Ended = &messages.Outcome{Complete: complete}, time.Now(), time.Now()
	return []*decide.Report{r}
}

func TestTheLogBuffersOnlyFrequentLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &transcript{}
		core := newLogCore(out, settings.Log{Rooms: true})
		log := zap.New(core).With(zap.String("node", "a"))
		logRooms := observe.LogRooms(log)
		expect := func(when string, want int) {
			t.Helper()
			synctest.Wait()
			if got := strings.Count(out.String(), "\n"); got != want {
				t.Fatalf("%s: got %d lines, want %d", when, got, want)
			}
		}
		logRooms(endedRoom(true))
		expect("after a room", 0)
		log.Warn("link lost")
		expect("after a warning", 2)
		for round := range 2 {
			for range 1000 {
				logRooms(endedRoom(true))
			}
			time.Sleep(logDelay)
			expect("after the delay", 1002+1000*round)
		}
		if out.writes > 20 || out.split > 0 {
			t.Errorf("got %d writes, %d of them ending within a line", out.writes, out.split)
		}
		core.reload(settings.Log{})
		logRooms(endedRoom(true))
		logRooms(endedRoom(false))
		expect("without log-rooms", 2003)
	})
}

func TestTheLogRecoversFromAFailedWriteAndStopsItsTimerWhenIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &transcript{failNext: true}
		buffer := newLogBuffer(out)
		for _, line := range []string{"lost\n", "kept\n"} {
			_, _ = buffer.Write([]byte(line))
			time.Sleep(logDelay)
			synctest.Wait()
		}
		if out.String() != "kept\n" || buffer.scheduled {
			t.Errorf("got %q, timer running: %v", out, buffer.scheduled)
		}
	})
}

// gatedWriter blocks until open is closed.
type gatedWriter struct {
	transcript
	open chan struct{}
}

func (w *gatedWriter) Write(p []byte) (int, error) {
	<-w.open
	return w.transcript.Write(p)
}

func TestABlockedLogStopsNoCallerAndCountsWhatItDrops(t *testing.T) {
	out := &gatedWriter{open: make(chan struct{})}
	// The log level hides ordinary warnings. The warning about dropped lines must appear even so.
	core := newLogCore(out, settings.Log{Level: zap.ErrorLevel})
	log := zap.New(core)
	for i := range logWritesMost + 7 {
		log.Error(strconv.Itoa(i))
	}
	noError(t, log.Sync())
	close(out.open)
	<-core.output.last
	log.Error("last")
	out.await(t, "last")
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	for i, line := range lines[:logWritesMost] {
		if !strings.HasSuffix(line, "\t"+strconv.Itoa(i)) {
			t.Fatalf("line %d is %q", i, line)
		}
	}
	if rest := lines[logWritesMost:]; len(rest) != 2 || !strings.Contains(rest[0], `"lines": 7`) {
		t.Errorf("got %q, want a warning about 7 lines, and the last line", rest)
	}
}

func TestLogTimesAreISO8601(t *testing.T) {
	out := &transcript{}
	core, want := newLogCore(out, settings.Log{}), ""
	for i := range 3000 {
		at := time.Unix(1_800_000_000, int64(i%1500)*1_999_999)
		_ = core.Write(zapcore.Entry{Time: at, Message: "m"}, nil)
		want += at.Format("2006-01-02T15:04:05.000Z0700") + "\tinfo\tm\n"
	}
	if out.String() != want {
		t.Errorf("got %.200s, want %.200s", out, want)
	}
}

func BenchmarkRoomLine(b *testing.B) {
	file, err := os.Create(b.TempDir() + "/log")
	if err != nil {
		b.Fatal(err)
	}
	defer file.Close()
	config := zap.NewProductionEncoderConfig()
	config.EncodeTime = zapcore.ISO8601TimeEncoder
	for name, core := range map[string]zapcore.Core{
		"unbuffered": zapcore.NewCore(zapcore.NewConsoleEncoder(config), file, zap.InfoLevel),
		"text":       newLogCore(file, settings.Log{Rooms: true}),
		"json":       newLogCore(file, settings.Log{Rooms: true, JSON: true}),
	} {
		b.Run(name, func(b *testing.B) {
			logRooms, room := observe.LogRooms(zap.New(core)), endedRoom(true)
			for b.Loop() {
				logRooms(room)
			}
		})
	}
}

func TestTheLogEscapesWhatAPeerWrites(t *testing.T) {
	const odd = "a\nFORGED\r\x1b[31m\a\x7f\u009b\u202e\u2028\U000e0041é"
	for _, asJSON := range []bool{false, true} {
		out := &transcript{}
		zap.New(newLogCore(out, settings.Log{JSON: asJSON})).With(zap.String("peer", odd)).Warn(odd, zap.Error(errors.New(odd)), zap.Strings(odd, []string{odd}))
		line := strings.TrimSuffix(out.String(), "\n")
		if strings.Count(line, "é") != 5 || strings.ContainsFunc(line, func(r rune) bool { return r != '\t' && !unicode.IsGraphic(r) }) {
			t.Errorf("got %q, want five escaped texts", line)
		}
		var fields struct{ Peer, Error string }
		if err := json.Unmarshal([]byte(line[strings.Index(line, "{"):]), &fields); err != nil || fields.Peer != odd || fields.Error != odd {
			t.Errorf("%s: got %q and %v, want the texts unchanged", line, fields, err)
		}
	}
}

func TestAClientThatLeavesCostsOneShortLine(t *testing.T) {
	logOf := func(kind messages.CauseKind, rooms bool) string {
		out := &transcript{}
		logRooms := observe.LogRooms(zap.New(newLogCore(out, settings.Log{Rooms: rooms})))
		for rank := range 8 {
			batch := endedRoom(false)
			batch[0].Engine.Rank.TP = rank
			batch[0].Outcome.Cause = messages.NewCause(kind, "decode gave the request up", batch[0].Engine.String())
			logRooms(batch)
		}
		return out.String()
	}
	if got := logOf(messages.CauseKind_CAUSE_ABORTED, false); len(got) > 200 || !strings.Contains(got, "gave the request up") {
		t.Errorf("got %d bytes, want the cause within 200:\n%s", len(got), got)
	}
	for _, whole := range []string{logOf(messages.CauseKind_CAUSE_ABORTED, true), logOf(messages.CauseKind_CAUSE_PEER_LOST, false)} {
		if !strings.Contains(whole, `"origin"`) || !strings.Contains(whole, `"total_us"`) {
			t.Errorf("with log-rooms, or after a fault: got %s, want all keys", whole)
		}
	}
}

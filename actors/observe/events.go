package observe

import (
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/actors/observe/status"
	"kvferry/messages"
)

// Events keeps the recent entries of a node's log. It is safe for concurrent use.
type Events struct {
	node  string
	added signal

	mu     sync.Mutex
	recent ring[status.Event]
}

// NewEvents returns an empty list for a node.
func NewEvents(node string) *Events {
	return &Events{node: node, recent: ring[status.Event]{size: eventsKept}}
}

// Tee returns a logger that writes to log, and also keeps entries from level info up, whatever log's level is.
// It does not keep RoomComplete entries.
func (e *Events) Tee(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewTee(c, &eventCore{LevelEnabler: zapcore.InfoLevel, events: e})
	}))
}

// After returns the kept events with a higher sequence number, oldest first. The channel is closed when
// there are more.
func (e *Events) After(sequence uint64) ([]status.Event, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	found := []status.Event{}
	for event := range e.recent.newestFirst {
		if event.Sequence <= sequence {
			break
		}
		found = append(found, event)
	}
	slices.Reverse(found)
	return found, e.added.wait()
}

func (e *Events) add(event status.Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	event.Node, event.Sequence = e.node, e.recent.added+1
	e.recent.add(event)
	e.added.notify()
}

// eventCore is the zapcore.Core that fills Events.
type eventCore struct {
	zapcore.LevelEnabler
	events *Events
	fields []zap.Field
}

func (c *eventCore) With(fields []zap.Field) zapcore.Core {
	return &eventCore{c.LevelEnabler, c.events, slices.Concat(c.fields, fields)}
}

func (c *eventCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) && entry.Message != RoomComplete {
		return checked.AddCore(entry, c)
	}
	return checked
}

func (c *eventCore) Write(entry zapcore.Entry, fields []zap.Field) error {
	values := zapcore.NewMapObjectEncoder()
	for _, f := range slices.Concat(c.fields, fields) {
		f.AddTo(values)
	}
	event := status.Event{Time: entry.Time, Level: entry.Level.String(), Message: entry.Message, Fields: map[string]string{}}
	for key, value := range values.Fields {
		if text := fmt.Sprint(value); key != "node" || text != c.events.node {
			event.Fields[key] = messages.CutText(text, fieldBytesMost)
		}
	}
	c.events.add(event)
	return nil
}

func (c *eventCore) Sync() error { return nil }

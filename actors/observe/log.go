package observe

import (
	"slices"
	"strconv"

	"go.uber.org/zap"

	"kvferry/engine"
)

// The messages of the log line that each room gets.
const (
	RoomComplete = "room complete"
	roomFailed   = "room failed"
)

var stageKeys = func() (keys [engine.Stages]string) {
	for s := range engine.Stages {
		keys[s] = s.String() + "_us"
	}
	return keys
}()

// LogRooms returns a Sink that logs each room once per side at level info. One rank writes that
// line. Other ranks log at level debug, unless the failure began with them; callers give up on all ranks at once.
// A failed room is not logged as a warning, because the code that notices the cause, such as a lost link, already logs that cause once.
func LogRooms(log *zap.Logger) Sink {
	var fields []zap.Field
	return func(batch []*engine.Report) {
		for _, r := range batch {
			level, message, cause := zap.DebugLevel, RoomComplete, r.Outcome.GetCause()
			if !r.Outcome.GetComplete() {
				message = roomFailed
			}
			if r.Representative() || cause != nil && cause.GetOrigin() == r.Engine.String() && r.Class() != engine.ClassCaller {
				level = zap.InfoLevel
			}
			if line := log.Check(level, message); line != nil {
				line.Time, fields = r.Ended, roomFields(fields[:0], r)
				line.Write(fields...)
			}
		}
	}
}

// briefKeys are the fields that Brief keeps.
var briefKeys = []string{"room", "request_id", "role", "class", "cause"}

// Brief returns the fields of a log entry, but only a few for a room that its caller gave up. Clients leave all the time.
func Brief(message string, fields []zap.Field) []zap.Field {
	if message != roomFailed || !slices.ContainsFunc(fields, zap.String("class", engine.ClassCaller).Equals) {
		return fields
	}
	return slices.DeleteFunc(slices.Clone(fields), func(f zap.Field) bool { return !slices.Contains(briefKeys, f.Key) })
}

func roomFields(fields []zap.Field, r *engine.Report) []zap.Field {
	fields = append(fields,
		zap.String("room", strconv.FormatUint(r.Room.Room, 10)+"."+strconv.Itoa(int(r.Room.Attempt))), zap.String("request_id", r.RequestID),
		zap.String("role", Role(r.Prefill)), zap.String("prefill", pairOf(r).prefill), zap.String("decode", pairOf(r).decode),
		zap.String("rank", r.Engine.ShortRank()), zap.Uint64("tokens", r.Tokens), zap.Uint64("bytes", r.Bytes),
		zap.Int64("total_us", r.Ended.Sub(r.Called).Microseconds()))
	took, last := r.Split(r.Ended)
	for s := range engine.Stages {
		if r.Has(s) {
			fields = append(fields, zap.Int64(stageKeys[s], took[s].Microseconds()))
		}
	}
	if r.Summarizes() {
		fields = append(fields, zap.Int64("added_us", engine.Added(took).Microseconds()))
	}
	if c := causeOf(r); c != nil {
		fields = append(fields, zap.Stringer("stage", last), zap.String("kind", c.Kind), zap.String("class", c.Class),
			zap.String("cause", c.Text), zap.String("origin", c.Origin))
	}
	return fields
}

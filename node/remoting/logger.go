package remoting

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/exp/zapslog"
	"go.uber.org/zap/zapcore"
)

// NewSystem returns an actor system that writes its warnings to log, which may be nil. Other actor systems
// in the process keep their own loggers.
func NewSystem(log *zap.Logger, options ...actor.ConfigOption) *actor.ActorSystem {
	factory := actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(Handler(log)) })
	system := actor.NewActorSystem(append([]actor.ConfigOption{factory}, options...)...)
	shrink(system.ProcessRegistry.LocalPIDs)
	return system
}

// registryBuckets is the size of the table of actors. Each bucket has 32 locks. The framework's 1,024
// buckets take 3 MB when empty, and the garbage collector lets the heap grow to a multiple of that.
const registryBuckets = 8

// shrink reduces a table that is not in use yet to registryBuckets.
func shrink(table *actor.SliceMap) {
	rest := table.LocalPIDs[registryBuckets:]
	table.LocalPIDs = slices.Clone(table.LocalPIDs[:registryBuckets])
	for _, bucket := range rest {
		bucket.IterCb(func(id string, process any) { table.GetBucket(id).Set(id, process) })
	}
}

// Handler forwards the actor framework's log to zap. It drops Info, which lists each connection and whole
// messages. It lowers errors to Warn, because they only mean that a peer is gone.
func Handler(log *zap.Logger) slog.Handler {
	log = cmp.Or(log, zap.NewNop())
	core, err := zapcore.NewIncreaseLevelCore(log.Core(), zapcore.WarnLevel)
	if err != nil {
		core = log.Core() // its level is already above Warn
	}
	return capped{zapslog.NewHandler(core,
		zapslog.WithName("protoactor"),
		zapslog.WithCaller(false),
		zapslog.AddStacktraceAt(slog.LevelError+4))} // disables stack traces: the handler's stack is of no use
}

type capped struct{ slog.Handler }

// Handle logs a record, at Warn at most.
func (h capped) Handle(ctx context.Context, r slog.Record) error {
	r.Level = min(r.Level, slog.LevelWarn)
	return h.Handler.Handle(ctx, r)
}

// WithAttrs returns a handler with the same cap on the level.
func (h capped) WithAttrs(attrs []slog.Attr) slog.Handler { return capped{h.Handler.WithAttrs(attrs)} }

// WithGroup returns a handler with the same cap on the level.
func (h capped) WithGroup(name string) slog.Handler { return capped{h.Handler.WithGroup(name)} }

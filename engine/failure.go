package engine

import (
	"slices"

	"kvferry/messages"
)

// Failure is a target for errors.Is. It matches an error if Kinds lists the kind of the error's cause.
type Failure struct {
	Text  string
	Kinds []messages.CauseKind
}

func (f *Failure) Error() string { return f.Text }

// IsFailure reports whether target is a *Failure that includes kind.
func IsFailure(kind messages.CauseKind, target error) bool {
	f, ok := target.(*Failure)
	return ok && slices.Contains(f.Kinds, kind)
}

// Is reports whether target stands for the kind of the refusal.
func (e *RefusedError) Is(target error) bool { return IsFailure(e.Kind, target) }

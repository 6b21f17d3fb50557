package engine

import (
	"slices"

	"kvferry/messages"
)

// Failure is a target for errors.Is. It matches an error if Kinds lists the kind of the error's cause, or Codes its code.
type Failure struct {
	Text  string
	Kinds []messages.CauseKind
	Codes []string
}

func (f *Failure) Error() string { return f.Text }

// IsFailure reports whether target is a *Failure that includes a kind or a code.
func IsFailure(kind messages.CauseKind, code string, target error) bool {
	f, ok := target.(*Failure)
	return ok && (slices.Contains(f.Kinds, kind) || slices.Contains(f.Codes, code))
}

// Is reports whether target stands for the kind of the refusal.
func (e *RefusedError) Is(target error) bool { return IsFailure(e.Kind, e.Code, target) }

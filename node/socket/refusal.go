package socket

import (
	"fmt"
	"strings"

	"kvferry/kv"
)

// refusal collects the reasons why an engine cannot be attached.
type refusal struct{ reasons []Reason }

// add records a reason, with the actual and the expected value.
func (r *refusal) add(field string, got, want any, format string, a ...any) {
	reason := Reason{Field: field, Got: fmt.Sprint(got), Want: fmt.Sprint(want)}
	reason.Text = fmt.Sprintf(format, a...)
	if reason.Text != "" {
		reason.Text += ": "
	}
	reason.Text += fmt.Sprintf("%s is %s, want %s", field, orNothing(reason.Got), reason.Want)
	r.reasons = append(r.reasons, reason)
}

func orNothing(got string) string {
	if got == "" {
		return "empty"
	}
	return got
}

// most reports whether a number is within its limit, and records a reason if not.
func (r *refusal) most(field string, got, most int) bool {
	if got <= most {
		return true
	}
	r.add(field, got, fmt.Sprintf("at most %d", most), "")
	return false
}

// layout records the reasons from package kv. Their texts end with the expected value.
func (r *refusal) layout(reasons []kv.Reason) {
	for _, k := range reasons {
		field := k.Field
		if k.Component != "" {
			field = k.Component + "." + field
		}
		_, want, _ := strings.Cut(k.Text, "want ")
		r.reasons = append(r.reasons, Reason{Field: field, Got: k.At(kv.Prefill).Prefill, Want: want, Text: k.Text})
	}
}

// err returns the reasons, or nil if there are none.
func (r *refusal) err() error {
	if len(r.reasons) == 0 {
		return nil
	}
	return &RefusedError{Reasons: r.reasons}
}

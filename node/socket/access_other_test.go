//go:build !linux || kvferry_portable

package socket_test

import "testing"

func asOtherUser(t *testing.T, _, _ int, _ func()) { t.Skip("only Linux gives a thread its own user") }

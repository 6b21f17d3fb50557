package observe

import (
	"slices"
	"strings"
	"testing"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/tests/released"
)

func TestReleasedLogKeysStay(t *testing.T) {
	const in = "the log line of a room"
	var now []released.Name
	for _, message := range []string{RoomComplete, roomFailed} {
		now = append(now, released.Name{In: in, Name: strings.ReplaceAll(message, " ", "%20"), Is: "message"})
	}
	all := slices.Clone(stageKeys[:])
	for _, field := range roomFields(nil, &engine.Report{Outcome: &messages.Outcome{}}) { // a failed room has the most keys
		all = append(all, field.Key)
	}
	for _, key := range all {
		now = append(now, released.Name{In: in, Name: key, Is: "key"})
	}
	released.Check(t, "log.txt", now, nil)
}

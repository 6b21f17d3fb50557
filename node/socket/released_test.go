package socket_test

import (
	"testing"

	"kvferry/node/socket"
	"kvferry/node/socket/api"
	"kvferry/tests/released"
)

func TestReleasedMessagesStay(t *testing.T) {
	now := released.Messages(api.File_kvferry_engine_v1_engine_proto)
	for _, name := range socket.Features {
		now = append(now, released.Name{In: "features", Name: name, Is: "feature"})
	}
	released.Check(t, "socket.txt", now, nil)
}

package socket_test

import (
	"testing"

	"kvferry/internal/socket/api"
	"kvferry/tests/released"
)

func TestReleasedMessagesStay(t *testing.T) {
	released.Check(t, "socket.txt", released.Messages(api.File_kvferry_engine_v1_engine_proto), nil)
}

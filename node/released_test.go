package node

import (
	"reflect"
	"testing"

	"kvferry/tests/released"
)

// Mooncake's routers read these keys.
func TestReleasedKeysOfQueryStay(t *testing.T) {
	released.Check(t, "query.txt", released.Keys("GET /query", reflect.TypeFor[map[string]queryEntry]()), nil)
}

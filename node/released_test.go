package node

import (
	"reflect"
	"testing"

	"kvferry/node/web/preflight"
	"kvferry/node/web/survey"
	"kvferry/tests/released"
)

// Mooncake's routers read these keys.
func TestReleasedKeysOfQueryStay(t *testing.T) {
	released.Check(t, "query.txt", released.Keys("GET /query", reflect.TypeFor[map[string]queryEntry]()), nil)
}

// Nodes of two releases exchange this JSON during a rolling update.
func TestReleasedQueriesBetweenNodesStay(t *testing.T) {
	now := released.Keys("a query", reflect.TypeFor[query]())
	now = append(now, released.Keys("the answer to a survey", reflect.TypeFor[survey.Answer]())...)
	now = append(now, released.Keys("the answer to a check", reflect.TypeFor[preflight.Moved]())...)
	for _, kind := range released.Product(t).Constants("survey", "Kind") {
		now = append(now, released.Name{In: "kinds of surveys", Name: kind, Is: "value"})
	}
	released.Check(t, "surveys.txt", now, nil)
}

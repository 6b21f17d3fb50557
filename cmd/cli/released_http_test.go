package cli

import (
	"encoding/json"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/released"
)

// responses maps each route under /v1 to the Go type of its JSON.
var responses = map[string]reflect.Type{
	"GET /v1/node":       reflect.TypeFor[status.Node](),
	"GET /v1/cluster":    reflect.TypeFor[status.Cluster](),
	"GET /v1/rooms":      reflect.TypeFor[status.Rooms](),
	"GET /v1/pages":      reflect.TypeFor[status.Pages](),
	"GET /v1/events":     reflect.TypeFor[[]status.Event](),
	"GET /v1/routes":     reflect.TypeFor[status.Routes](),
	"POST /v1/drain":     reflect.TypeFor[status.Drain](),
	"POST /v1/leave":     reflect.TypeFor[status.Drain](),
	"POST /v1/join":      reflect.TypeFor[status.Joined](),
	"POST /v1/forget":    reflect.TypeFor[status.Forgotten](),
	"POST /v1/preflight": reflect.TypeFor[status.Check](),
	"POST /v1/profile":   reflect.TypeFor[struct{}](), // not JSON

	"GET /v1/routes, event load": reflect.TypeFor[status.Loads](),
	"errors":                     reflect.TypeFor[status.Error](),
}

// The routes are those paths in the source that a real node serves.
func TestReleasedRoutesStay(t *testing.T) {
	n, err := node.Start(t.Context(), node.Config{Name: "a", Bind: "127.0.0.1:0", HTTP: "127.0.0.1:0", Providers: []string{"tcp"}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(t.Context())
	source := released.Product(t)
	now := source.Requests()
	for _, path := range source.Strings(`/|(/\w+)+`) {
		route := served(t, "http://"+n.HTTPAddress(), path)
		if route == "" {
			continue
		}
		now = append(now, released.Name{In: route, Name: "route", Is: "itself"})
		if strings.HasPrefix(path, "/v1/") && responses[route] == nil {
			t.Errorf("%s is served: add the type of its JSON to responses", route)
		}
	}
	for route, of := range responses {
		now = append(now, released.Keys(route, of)...)
	}
	released.Check(t, "http.txt", now, nil)
}

// served returns "METHOD PATH", or "" if the node does not serve the path. It checks the answer to a GET
// against its type in responses, and sends no POST.
func served(t *testing.T, base, path string) string {
	t.Helper()
	r, err := http.Get(base + path)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	switch r.StatusCode {
	case http.StatusNotFound:
		return ""
	case http.StatusMethodNotAllowed:
		return r.Header.Get("Allow") + " " + path
	}
	if of := responses["GET "+path]; of != nil {
		strict := json.NewDecoder(r.Body)
		strict.DisallowUnknownFields()
		if err := strict.Decode(reflect.New(of).Interface()); err != nil {
			t.Errorf("GET %s does not match its type %v in responses: %v", path, of, err)
		}
	}
	return "GET " + path
}

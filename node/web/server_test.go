package web

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

func TestAHandlersPanicIsLoggedButAClientsMistakeIsNot(t *testing.T) {
	core, logged := observer.New(zap.InfoLevel)
	server, err := Listen(Config{Address: "127.0.0.1:0", Log: zap.New(core)})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("on purpose") }))
	s.Config.ErrorLog = server.http.ErrorLog
	s.StartTLS()
	for _, url := range []string{strings.Replace(s.URL, "https", "http", 1), s.URL} {
		if r, err := s.Client().Get(url); err == nil {
			r.Body.Close()
		}
	}
	s.Close()
	if all := logged.All(); len(all) != 1 || !strings.Contains(all[0].ContextMap()["error"].(string), "on purpose") {
		t.Errorf("got %v, want one entry with the panic", all)
	}
}

func TestOnlyAListenerThatHasYieldedComesBack(t *testing.T) {
	server, err := Listen(Config{Address: "127.0.0.1:65536", Optional: true, Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	first := server.Address()
	_, port, _ := strings.Cut(first, ":")
	ask(port, comeBack)
	if got := server.Address(); got != first {
		t.Fatalf("before it has yielded: got %s, want %s", got, first)
	}
	movedTo := ask(port, "127.0.0.1")
	ask(movedTo, comeBack)
	ask(port, comeBack)
	if got := server.Address(); movedTo == "" || got != first {
		t.Errorf("after a move to port %q: got %s, want %s", movedTo, got, first)
	}
}

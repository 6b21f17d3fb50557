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

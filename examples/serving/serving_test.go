package main

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"

	"kvferry/tests/support/browser"
)

const (
	prompt = "the ferry carries every key and value across the river"
	answer = "river the across value and key every carries ferry the"
)

// serve runs the stack until the test ends, and returns its URL.
func serve(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- run(ctx, listener) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return "http://" + listener.Addr().String() + "/"
}

func post(base, prompt, crash string) (status int, body string, q request) {
	response, err := http.PostForm(base+"generate", url.Values{"prompt": {prompt}, "crash": {crash}})
	if err != nil {
		return 0, err.Error(), q
	}
	defer response.Body.Close()
	b, _ := io.ReadAll(response.Body)
	_ = json.Unmarshal(b, &q) // a refusal is plain text
	return response.StatusCode, string(b), q
}

func TestConcurrentRequestsGetTheirOwnAnswers(t *testing.T) {
	base := serve(t)
	var clients sync.WaitGroup
	for i := range activeMost {
		clients.Go(func() {
			word := strings.Repeat("é", i+1)
			if _, body, q := post(base, "say "+word, ""); q.Answer != word+" say" || q.last().Bytes < q.Tokens*tokenBytes {
				t.Errorf("say %s: got %s", word, body)
			}
		})
	}
	clients.Wait()
}

// After the second crash of a role, only a replaced worker can answer.
func TestRequestsSurviveCrashes(t *testing.T) {
	for _, role := range []string{"prefill", "decode"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			base := serve(t)
			for range 2 {
				_, body, q := post(base, prompt, role)
				if t.Log(body); q.Answer != answer || q.Attempts[0].Error == "" {
					t.Error("want a failed attempt, and then the answer")
				}
			}
		})
	}
}

func TestBadRequestsNameTheField(t *testing.T) {
	base := serve(t)
	for _, c := range [][3]string{{"", "", "prompt"}, {strings.Repeat("x", promptMost+1), "", "prompt"}, {"x", "router", "crash"}} {
		if status, body, _ := post(base, c[0], c[1]); status != http.StatusBadRequest || !strings.HasPrefix(body, c[2]) {
			t.Errorf("%q: got %d %s", c, status, body)
		}
	}
}

func TestATokenDependsOnEveryByteOfItsCache(t *testing.T) {
	for i := range tokenBytes {
		kv := keysAndValues('a')
		if kv[i]++; attend(kv) == 'a' {
			t.Fatalf("byte %d has no effect", i)
		}
	}
}

func TestPageShowsACrashAndTheRetry(t *testing.T) {
	browser.Find(t)
	p := browser.Open(t, serve(t))
	const allIdle = `document.querySelectorAll("#workers .idle").length == 4`
	p.Wait(allIdle)
	p.Eval(`$("button[value=prefill]").click()`)
	p.WaitText("#prefill", "down")
	p.Wait(`$("#requests p.failed").textContent`)
	p.WaitText("#requests", "done", answer, "KiB moved")
	p.Wait(allIdle)
	p.Eval(`$("input").value = "<i>markup</i> no"; $("button").click()`)
	p.WaitText(".answer", "no <i>markup</i>")
}

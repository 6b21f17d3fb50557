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

	"kvferry/node"
	"kvferry/tests/support/browser"
)

const (
	prompt = "the ferry carries every key and value across the river"
	answer = "river the across value and key every carries ferry the"

	tokenBytes = 1024 // of either model
)

var (
	oneRank = shape{model: "mha", prefillTP: 1, decodeTP: 1}
	mha4To2 = shape{model: "mha", prefillTP: 4, decodeTP: 2}
	mla2To4 = shape{model: "mla", prefillTP: 2, decodeTP: 4}
)

// serve runs the stack until the test ends, and returns its URL.
func serve(t *testing.T, s shape) string {
	layouts, err := s.layouts(poolPages)
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- run(ctx, listener, layouts) }()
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
	base := serve(t, oneRank)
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
	for role, s := range map[string]shape{"prefill": mha4To2, "decode": mla2To4} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			base := serve(t, s)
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
	base := serve(t, oneRank)
	for _, c := range [][3]string{{"", "", "prompt"}, {strings.Repeat("x", promptMost+1), "", "prompt"}, {"x", "router", "crash"}} {
		if status, body, _ := post(base, c[0], c[1]); status != http.StatusBadRequest || !strings.HasPrefix(body, c[2]) {
			t.Errorf("%q: got %d %s", c, status, body)
		}
	}
}

func TestBadShapesNameTheFlag(t *testing.T) {
	for flag, s := range map[string]shape{
		"-model":      {model: "gpt", prefillTP: 1, decodeTP: 1},
		"-prefill-tp": {model: "mha", prefillTP: 3, decodeTP: 1},
		"-decode-tp":  {model: "mla", prefillTP: 1, decodeTP: -1},
	} {
		_, err := s.layouts(poolPages)
		if err == nil || !strings.HasPrefix(err.Error(), flag) {
			t.Errorf("%+v: got %v, want an error about %s", s, err, flag)
		}
	}
}

func TestATokenDependsOnEveryByteOfItsCache(t *testing.T) {
	at, row := node.Row{Component: &node.Component{Name: "k"}}, make([]byte, 32)
	for i := range row {
		project('a', at, row)
		row[i]++
		if attend(at, row) == 'a' {
			t.Fatalf("byte %d has no effect", i)
		}
	}
}

func TestPageShowsACrashAndTheRetry(t *testing.T) {
	browser.Find(t)
	p := browser.Open(t, serve(t, oneRank))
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

package browser

import (
	"bufio"
	"encoding/json"
	"os"
	"time"
)

// devtools speaks the Chrome DevTools Protocol over two pipes. Unlike a debugging port, pipes reach into
// another network namespace, and the browser exits when the test does.
type devtools struct {
	in, out *os.File
	reader  *bufio.Reader
	session string
	lastID  int
}

type message struct {
	ID                    int
	Method                string
	Params, Result, Error json.RawMessage
}

// Args holds the parameters of a DevTools method.
type Args = map[string]any

// Call calls a DevTools method and decodes its result into result, unless that is nil.
func (p *Page) Call(method string, args Args, result any) {
	p.t.Helper()
	p.lastID++
	request, err := json.Marshal(struct {
		ID      int    `json:"id"`
		Session string `json:"sessionId,omitempty"`
		Method  string `json:"method"`
		Params  Args   `json:"params,omitempty"`
	}{p.lastID, p.session, method, args})
	p.must(err)
	_, err = p.out.Write(append(request, 0))
	p.must(err)
	p.must(p.in.SetReadDeadline(time.Now().Add(patience)))
	var m message
	for m.ID != p.lastID {
		text, err := p.reader.ReadBytes(0)
		if err != nil {
			p.t.Fatalf("the browser does not answer %s: %v", method, err)
		}
		m = message{}
		p.must(json.Unmarshal(text[:len(text)-1], &m))
		p.note(m)
	}
	if m.Error != nil {
		p.t.Fatalf("%s: %s", method, m.Error)
	}
	if result != nil {
		p.must(json.Unmarshal(m.Result, result))
	}
}

// note records requests, and fails the test on an uncaught exception or a breach of the content policy.
func (p *Page) note(m message) {
	var event struct {
		Request struct{ URL string }
		Entry   struct{ Source string }
	}
	_ = json.Unmarshal(m.Params, &event) // other events have other fields
	switch {
	case m.Method == "Network.requestWillBeSent":
		p.requests = append(p.requests, event.Request.URL)
	case m.Method == "Runtime.exceptionThrown", event.Entry.Source == "security":
		p.t.Errorf("the page reports an error: %s", m.Params)
	}
}

func (p *Page) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

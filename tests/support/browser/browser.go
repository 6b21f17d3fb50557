// Package browser drives a headless Chromium for tests.
package browser

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// patience limits every wait. It is generous even for a busy machine.
const patience = time.Minute

// Page is a browser with one tab. Its methods fail the test on any error.
type Page struct {
	t testing.TB
	devtools
	requests []string
}

// Find returns the path of the browser. It skips the test with -short, or if there is no browser.
func Find(t testing.TB) string {
	t.Helper()
	extent.Long(t, "it starts a browser")
	if path := os.Getenv("CHROMIUM"); path != "" {
		return path
	}
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skip("no browser: install Chromium, or set CHROMIUM to its path")
	return ""
}

// Open starts a browser, which ends with the test, and loads a URL. No other host can be reached.
// wrapper precedes the browser's command line, for example "ip", "netns", "exec", "a".
func Open(t testing.TB, url string, wrapper ...string) *Page {
	t.Helper()
	p := &Page{t: t}
	p.start(slices.Concat(wrapper, []string{Find(t), "--headless", "--remote-debugging-pipe", "--user-data-dir=" + t.TempDir(),
		"--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--disable-extensions", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE " + p.hostOf(url),
		"--disable-lcd-text", "--hide-scrollbars", "about:blank"}))
	var tab struct{ TargetID, SessionID string }
	p.Call("Target.createTarget", Args{"url": "about:blank"}, &tab)
	p.Call("Target.attachToTarget", Args{"targetId": tab.TargetID, "flatten": true}, &tab)
	p.session = tab.SessionID
	for _, domain := range []string{"Runtime", "Log", "Network"} {
		p.Call(domain+".enable", nil, nil)
	}
	p.Resize(1360, 900)
	p.Visit(url)
	return p
}

func (p *Page) hostOf(address string) string {
	u, err := url.Parse(address)
	p.must(err)
	return u.Hostname()
}

func (p *Page) start(command []string) {
	if os.Geteuid() == 0 {
		command = append(command, "--no-sandbox") // Chromium does not start as root otherwise
	}
	commands, out, err := os.Pipe()
	p.must(err)
	defer commands.Close()
	in, answers, err := os.Pipe()
	p.must(err)
	defer answers.Close()
	p.devtools = devtools{in: in, out: out, reader: bufio.NewReader(in)}
	var log bytes.Buffer // filled from a pipe that Chromium's helper processes inherit, so cmd.Wait waits for them too
	cmd := exec.Command(command[0], command[1:]...)
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{commands, answers}, &syscall.SysProcAttr{Setpgid: true}
	cmd.Stderr, cmd.WaitDelay = &log, patience
	p.must(cmd.Start())
	p.t.Cleanup(func() {
		defer time.AfterFunc(patience, func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }).Stop()
		out.Close()
		in.Close()
		if err := cmd.Wait(); p.session == "" {
			p.t.Logf("the browser did not start: %v\n%s", err, &log)
		}
	})
}

// Visit loads a URL.
func (p *Page) Visit(url string) {
	p.t.Helper()
	var result struct{ ErrorText string }
	p.Call("Page.navigate", Args{"url": url}, &result)
	if result.ErrorText != "" {
		p.t.Fatalf("%s: %s", url, result.ErrorText)
	}
	p.Wait(`document.readyState == "complete"`)
}

// Eval returns the value of a JavaScript expression or promise. $ stands for document.querySelector.
func (p *Page) Eval(script string) any {
	p.t.Helper()
	var answer struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	p.Call("Runtime.evaluate", Args{"expression": script, "returnByValue": true, "awaitPromise": true, "includeCommandLineAPI": true}, &answer)
	if answer.ExceptionDetails != nil {
		p.t.Fatalf("%.200s: %s", script, answer.ExceptionDetails)
	}
	return answer.Result.Value
}

// Wait waits until a JavaScript expression is truthy.
func (p *Page) Wait(condition string) {
	p.t.Helper()
	for end := time.Now().Add(patience); p.Eval("Boolean("+condition+")") != true; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			p.t.Fatalf("never true: %s\nThe page shows:\n%s", condition, p.Eval("document.body.innerText"))
		}
	}
}

// WaitText waits until the first element that matches a CSS selector shows each of the texts.
func (p *Page) WaitText(selector string, texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		p.Wait(fmt.Sprintf(`$(%q)?.innerText.replace(/\s+/g, " ").includes(%q)`, selector, text))
	}
}

// Press presses Tab, Enter or Escape.
func (p *Page) Press(key string) {
	p.t.Helper()
	code := map[string]rune{"Tab": '\t', "Enter": '\r', "Escape": '\x1b'}[key]
	for _, kind := range []string{"keyDown", "keyUp"} {
		p.Call("Input.dispatchKeyEvent", Args{"type": kind, "key": key, "windowsVirtualKeyCode": code, "text": map[string]string{"Enter": "\r"}[key]}, nil)
	}
}

// Type enters text into the focused element.
func (p *Page) Type(text string) { p.Call("Input.insertText", Args{"text": text}, nil) }

// Resize sets the size of the window.
func (p *Page) Resize(width, height int) {
	p.Call("Emulation.setDeviceMetricsOverride", Args{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// Prefer sets the system's colour scheme to "light" or "dark".
func (p *Page) Prefer(scheme string) {
	p.Call("Emulation.setEmulatedMedia", Args{"features": []Args{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// Requests returns the URLs that the tab has requested so far.
func (p *Page) Requests() []string {
	p.Eval("0") // reads the pending events
	return p.requests
}

// Screenshot writes the window to a .png or .webp file.
func (p *Page) Screenshot(file string) {
	p.t.Helper()
	var shot struct{ Data []byte }
	p.Call("Page.captureScreenshot", Args{"format": strings.TrimPrefix(filepath.Ext(file), "."), "quality": 90}, &shot)
	p.must(os.WriteFile(file, shot.Data, 0o644))
}

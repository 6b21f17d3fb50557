package roombench

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"
)

// viewer repeats the requests of one client of a node's HTTP API.
type viewer struct {
	url   string
	every time.Duration // interval between requests; 0 means one streaming request
	due   time.Duration // until the next request; time between rounds does not count
}

// scrapers returns viewers that scrape both nodes as Prometheus does.
func (b *Bench) scrapers() []*viewer {
	return []*viewer{
		{url: "http://" + b.prefill.Ready.HTTP + "/metrics", every: scrapeEvery},
		{url: "http://" + b.decode.Ready.HTTP + "/metrics", every: scrapeEvery},
	}
}

// routerAndPage returns viewers that imitate two clients: a router that streams /v1/routes, and a browser
// that shows the node's web page.
func (b *Bench) routerAndPage() []*viewer {
	api := "http://" + b.decode.Ready.HTTP + "/v1/"
	all := []*viewer{{url: api + "routes"}}
	for _, path := range pageRequests {
		all = append(all, &viewer{url: api + path, every: pageEvery})
	}
	return all
}

// run makes the requests that are due within d.
func (v *viewer) run(ctx context.Context, d time.Duration) error {
	if v.every == 0 {
		ctx, cancel := context.WithTimeout(ctx, d)
		defer cancel()
		if err := v.get(ctx, "text/event-stream"); ctx.Err() == nil {
			return err
		}
		return nil
	}
	for began := time.Now(); v.due < d; v.due += v.every {
		select {
		case <-time.After(v.due - time.Since(began)):
		case <-ctx.Done():
		}
		if err := v.get(ctx, "*/*"); err != nil {
			return err
		}
	}
	v.due -= d
	return nil
}

// browser keeps as many connections open as a real browser does.
var browser = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 6}}

func (v *viewer) get(ctx context.Context, accept string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, v.url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Accept", accept)
	response, err := browser.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: got %s, want 200", v.url, response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}

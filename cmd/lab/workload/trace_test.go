package workload

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

func readAll(t *testing.T, text string) ([]Request, error) {
	t.Helper()
	r, err := newTraceReader("t", strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	var all []Request
	for {
		x, err := r.Next()
		if errors.Is(err, io.EOF) {
			return all, nil
		}
		if err != nil {
			return all, err
		}
		all = append(all, x)
	}
}

func TestBothTraceFormatsAreDetected(t *testing.T) {
	long := `{"timestamp": 5, "input_length": 1100, "output_length": 1, "hash_ids": [1, 2, 9], "x": "` + strings.Repeat("y", 200_000) + `"}`
	mooncake := `{"timestamp": 0, "input_length": 1030, "output_length": 500, "hash_ids": [1, 2, 3]}` + "\n\n" + long
	got, err := readAll(t, mooncake)
	want := []Request{{0, 1030, 0}, {5 * time.Millisecond, 1100, 1024}}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("mooncake: got %v, %v, want %v", got, err, want)
	}
	azure := "TIMESTAMP,ContextTokens,GeneratedTokens\r\n2023-11-16 18:17:03.9799600,4808,10\r\n2023-11-16 18:17:04.0319600,3180,8\r\n"
	got, err = readAll(t, azure)
	want = []Request{{0, 4808, 0}, {52 * time.Millisecond, 3180, 0}}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("azure: got %v, %v, want %v", got, err, want)
	}
}

func TestTraceErrorsNameLineAndField(t *testing.T) {
	const good = `{"timestamp": 7, "input_length": 10, "hash_ids": [1]}` + "\n"
	const header = azureHeader + "\n"
	for text, want := range map[string]string{
		"": "the file is empty", "a,b\n": "line 1",
		good + `{"timestamp": 1}`:                                        "line 2: input_length is missing",
		good + `{"input_length": 1}`:                                     "line 2: timestamp is missing",
		good + "\n" + `{"timestamp": 8, "input_length": "x"}`:            `line 3: input_length is "x"`,
		good + `{"timestamp": 8, "input_length": -1}`:                    "line 2: input_length",
		good + `{"timestamp": 8, "input_length": 0}`:                     "line 2: input_length is 0",
		good + `{"timestamp": 8, "input_length": 1, "hash_ids": [1, 2]}`: "line 2: hash_ids has 2 entries, want 1",
		good + `{"timestamp": 6, "input_length": 1}`:                     "line 2: timestamp",
		good + `{"timestamp": 8, "input`:                                 "line 2",
		good + `{"x": "` + strings.Repeat("x", 2*traceRecord):            "below line 1: one request takes more than",
		header + "2023-11-16 18:17:03.97,1":                              "line 2: got 2 fields",
		good + `{"timestamp": NaN, "input_length": 1}`:                   "line 2: timestamp is NaN",
		good + `{"timestamp": 8, "input_length": -Infinity}`:             "line 2: input_length is Infinity",
		good + `{"timestamp": 8, "hash_ids": [1, NaN]}`:                  "line 2: hash_ids is NaN",
		good + `{"timestamp": None, "input_length": 1}`:                  "line 2: got None, as Python prints it",
		good + `{"timestamp": 8, "stream": True}`:                        "line 2: got True, as Python prints it",
		good + `{"timestamp": null, "input_length": 1}`:                  "line 2: timestamp is null",
		good + `{"timestamp": 8, "input_length": null}`:                  "line 2: input_length is null",
		good + `{"timestamp": 8, "input_length": 1, "hash_ids": [null]}`: `line 2: entry 1 of hash_ids is "null"`,
		good + "null": `line 2: got "null", want an object`,
		good + `{"timestamp": 8, "input_length": 1, }`: "line 2: got a trailing comma before '}'",
		good + `{"timestamp": 8, "hash_ids": [1,]}`:    "line 2: got a trailing comma before ']'",
		"[" + good + ",]":                      "line 2: got a trailing comma before ']'",
		strings.TrimSpace(good) + ",\n" + good: "line 1: got a comma after a request",
		good + `{'timestamp': 8}`:              "line 2: got a single quote",
		good + "// the end":                    "line 2: got a comment",
		good + "```\n":                         "line 2: got a Markdown code fence",
		"```json\n" + good + "```\n":           "line 1: got a Markdown code fence",
		"```csv\n" + header + "2023-11-16 18:17:03.97,1,1\n```\n":         "line 4: got a Markdown code fence",
		header + "2023-11-16 18:17:03.97,1,1\n(1 row)\n":                  `line 3: got 1 fields, want 3 as in the header: the line that begins with "(1 row)"`,
		header + "2023-11-16,1,1":                                         "line 2: TIMESTAMP",
		header + "2023-11-16 18:17:03.97,0,1":                             "line 2: ContextTokens",
		header + "2023-11-16 18:17:03.97,1,x":                             "line 2: GeneratedTokens",
		header + "2023-11-16 18:17:03.97,1,1\n2023-11-16 18:17:02.97,1,1": "line 3: timestamp",
	} {
		if _, err := readAll(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q: got %v, want %q", text, err, want)
		}
	}
}

func FuzzTrace(f *testing.F) {
	f.Add(`{"timestamp": 0, "input_length": 1030, "hash_ids": [1, 2, 3]}`)
	f.Add(azureHeader + "\n2023-11-16 18:17:03.9799600,4808,10\n")
	f.Add("ContextTokens;TIMESTAMP\n\"1'024\";Nov 16 2023 6:17:03,5 PM UTC+01\n")
	f.Add(`[{"timestamp": "0.0", "input_length": "1,030"}]`)
	f.Fuzz(func(t *testing.T, text string) {
		all, _ := readAll(t, text)
		for _, r := range all {
			if r.Tokens < 1 || r.Prefix > r.Tokens || r.Arrival < 0 {
				t.Fatalf("%+v", r)
			}
		}
	})
}

const traces = "../../../../shared/data/traces/"

func openTestTrace(t *testing.T, name string) *traceReader {
	t.Helper()
	f, err := os.Open(traces + name)
	if err != nil {
		t.Skip("the published traces are not here")
	}
	t.Cleanup(func() { f.Close() })
	r, err := newTraceReader(name, f)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestThePublishedTracesReadToTheirEnd(t *testing.T) {
	for name, want := range map[string]int{
		"mooncake_conversation_trace.jsonl": 12031, "mooncake_synthetic_trace.jsonl": 3993,
		"azure_2023_code.csv": 8819, "azure_2023_conv.csv": 19366,
	} {
		requests, err := collect(openTestTrace(t, name), math.MaxInt, 1)
		if err != nil || len(requests) != want {
			t.Errorf("%s: %d requests, %v, want %d", name, len(requests), err, want)
		}
	}
}

// Unlike the published traces, these are in every clone.
func TestLongTracesOfBothFormatsReadToTheirEnd(t *testing.T) {
	want := take(t, newGenerator(5), 2000)
	mooncake, azure := &strings.Builder{}, &strings.Builder{}
	fmt.Fprintln(azure, azureHeader)
	for i, r := range want {
		fmt.Fprintf(mooncake, `{"timestamp": %d, "input_length": %d}`+"\n", 40*i, r.Tokens)
		fmt.Fprintf(azure, "%s,%d,1\n", time.Unix(0, 0).UTC().Add(time.Duration(40*i)*time.Millisecond).Format("2006-01-02 15:04:05.000"), r.Tokens)
		want[i] = Request{Arrival: time.Duration(40*i) * time.Millisecond, Tokens: r.Tokens}
	}
	for name, text := range map[string]*strings.Builder{"mooncake": mooncake, "azure": azure} {
		if got, err := readAll(t, text.String()); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %d requests and %v, want the %d that were written", name, len(got), err, len(want))
		}
	}
}

// figures holds the statistics that the generator must share with the published trace.
type figures struct {
	lengths  []uint64 // ascending
	mean     float64
	reuse    []float64   // Prefix/Tokens of each request whose prefix exceeds one block, ascending
	shared   [10]float64 // per decile of prompt length
	prefixes float64     // shared fraction of all tokens
}

func figuresOf(all []Request) *figures {
	f := new(figures)
	slices.SortStableFunc(all, func(a, b Request) int { return int(int64(a.Tokens) - int64(b.Tokens)) })
	tokens, known := uint64(0), uint64(0)
	for i, r := range all {
		f.lengths = append(f.lengths, r.Tokens)
		tokens, known = tokens+r.Tokens, known+r.Prefix
		if r.Prefix > traceBlock {
			f.reuse = append(f.reuse, float64(r.Prefix)/float64(r.Tokens))
			f.shared[i*10/len(all)] += 10 / float64(len(all))
		}
	}
	f.mean = float64(tokens) / float64(len(all))
	f.prefixes = float64(known) / float64(tokens)
	slices.Sort(f.reuse)
	return f
}

func take(t *testing.T, s source, n int) []Request {
	t.Helper()
	var all []Request
	for range n {
		r, err := s.Next()
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, r)
	}
	return all
}

func near(t *testing.T, what string, got, want, part float64) {
	t.Helper()
	if math.Abs(got-want) > part*math.Abs(want) {
		t.Errorf("%s: got %.4g, want %.4g", what, got, want)
	}
}

func TestTheFiguresInTheCodeAreThoseOfThePublishedTrace(t *testing.T) {
	f := figuresOf(take(t, openTestTrace(t, "mooncake_conversation_trace.jsonl"), 12031))
	near(t, "mean", f.mean, 12035, 0.001)
	for _, q := range mooncakeTokens {
		near(t, "length", q.value, float64(f.lengths[min(len(f.lengths)-1, int(q.at*float64(len(f.lengths))))]), 0.01)
	}
	for _, q := range mooncakeReuse {
		near(t, "reuse", q.value, f.reuse[min(len(f.reuse)-1, int(q.at*float64(len(f.reuse))))], 0.03)
	}
	for i, s := range mooncakeShared {
		near(t, "shared", s, f.shared[i], 0.05)
	}
}

func TestTheGeneratedWorkloadMatchesThePublishedTrace(t *testing.T) {
	f := figuresOf(take(t, newGenerator(3), 50_000))
	near(t, "mean", f.mean, 12035, 0.04)
	near(t, "median", float64(f.lengths[len(f.lengths)/2]), 6909, 0.04)
	near(t, "p99", float64(f.lengths[len(f.lengths)*99/100]), 85401, 0.05)
	near(t, "fraction of tokens in shared prefixes", f.prefixes, 0.374, 0.08)
}

func TestTheSameSeedMakesTheSameWorkload(t *testing.T) {
	a, b := take(t, newGenerator(3), 100), take(t, newGenerator(3), 100)
	if !slices.Equal(a, b) {
		t.Fatal("two workloads of one seed differ")
	}
	if slices.Equal(a, take(t, newGenerator(4), 100)) {
		t.Fatal("two workloads of two seeds are alike")
	}
}

func TestAScaledRequestStaysValid(t *testing.T) {
	for _, c := range []struct {
		in    Request
		scale float64
		want  Request
	}{
		{Request{Tokens: 1000, Prefix: 512}, 0.1, Request{Tokens: 100, Prefix: 51}},
		{Request{Tokens: 1030, Prefix: 1030}, 0.1, Request{Tokens: 103, Prefix: 103}},
		{Request{Tokens: 3, Prefix: 2}, 0.01, Request{Tokens: 1}},
		{Request{Tokens: 3, Prefix: 2}, 2, Request{Tokens: 6, Prefix: 4}},
	} {
		if got := c.in.scaled(c.scale); got != c.want {
			t.Errorf("%+v x %v: got %+v, want %+v", c.in, c.scale, got, c.want)
		}
	}
}

func TestPaceStretchesArrivals(t *testing.T) {
	requests := []Request{{Arrival: time.Second}, {Arrival: 2 * time.Second}, {Arrival: 5 * time.Second}}
	at := func() (out []time.Duration) {
		for _, r := range requests {
			out = append(out, r.Arrival)
		}
		return out
	}
	Pace(requests, 2)
	if got := at(); !slices.Equal(got, []time.Duration{0, 250 * time.Millisecond, time.Second}) {
		t.Errorf("got %v", got)
	}
	Pace(requests, 0)
	Pace(requests, 10) // simultaneous arrivals are spread evenly
	if got := at(); !slices.Equal(got, []time.Duration{0, 100 * time.Millisecond, 200 * time.Millisecond}) {
		t.Errorf("got %v", got)
	}
}

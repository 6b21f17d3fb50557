package workload

import (
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

const azureSample = `TIMESTAMP,ContextTokens,GeneratedTokens
2023-11-16 18:17:03.9799600,4808,10
2023-11-16 18:17:04.0319600,3180,8
2023-11-17 00:00:00.5000000,110,27
`

// azureRequests holds the requests of azureSample.
var azureRequests = []Request{
	{0, 4808, 0}, {52 * time.Millisecond, 3180, 0}, {5*time.Hour + 42*time.Minute + 56*time.Second + 520_040*time.Microsecond, 110, 0},
}

// rewrite replaces parts of a sample. It fails the test if a part is missing.
func rewrite(t *testing.T, sample string, oldnew ...string) string {
	t.Helper()
	for i := 0; i < len(oldnew); i += 2 {
		if !strings.Contains(sample, oldnew[i]) {
			t.Fatalf("%q is not in the sample", oldnew[i])
		}
		sample = strings.ReplaceAll(sample, oldnew[i], oldnew[i+1])
	}
	return sample
}

func TestEveryFormOfAnAzureTraceReadsTheSame(t *testing.T) {
	form := func(oldnew ...string) string { return rewrite(t, azureSample, oldnew...) }
	quoted := `"` + strings.TrimSuffix(form(",", `","`, "\n", "\"\n\""), `"`)
	for name, text := range map[string]string{
		"as published":           azureSample,
		"two CRs before each LF": form("\n", "\r\r\n"),
		"quotes":                 quoted,
		"semicolons":             form(",", ";"),
		"tabs":                   form(",", "\t"),
		"spaces after commas":    form(",", ", "),
		"quotes after spaces":    strings.ReplaceAll(quoted, ",", ", "),
		"a comma at line ends":   form("\n", ",\n"),
		"rows of commas":         azureSample + ",,\n,,\n",
		"empty lines":            form("\n", "\n\n  \n"),
		"lower-case header":      form("TIMESTAMP,ContextTokens", "timestamp,contexttokens"),
		"header in words":        form("TIMESTAMP,ContextTokens", "Timestamp ,Context Tokens"),
		"header with underline":  form("ContextTokens", "context_tokens"),
		"title":                  "Report,,\n,,\n" + azureSample,
		"details of an export":   "# Exported: 2024-01-02\n# by: \"me\n" + azureSample,
		"separator for Excel":    "sep=,\n" + azureSample,
		"group names":            "Details,Values,\n" + azureSample,
		"units":                  form("GeneratedTokens\n", "GeneratedTokens\n(UTC),tokens,tokens\n"),
		"dashes for units":       form("GeneratedTokens\n", "GeneratedTokens\n,-,-\n"),
		"without the output":     form(",GeneratedTokens", "", ",10\n", "\n", ",8\n", "\n", ",27\n", "\n"),
		"another order":          "GeneratedTokens,Notes,ContextTokens,TIMESTAMP\n10,\"a, b\",4808,2023-11-16 18:17:03.97996\n8,,3180,2023-11-16 18:17:04.03196\n27,\"c\nd\",110,2023-11-17 00:00:00.5\n",
		"numbers with a point":   form("4808", "4808.0", "110", "110.00"),
		"thousands by commas":    form("4808", `"4,808"`, "3180", `"3,180"`),
		"thousands by spaces":    form("4808", "4\u00a0808", "3180", "3 180"),
		"exponents":              form("4808", "4.808E+03"),
		"fractions by commas":    form(",", ";", "4808", "4808,0"),
		"zone":                   form("00,4808", "00+00:00,4808", "00,3180", "00+00:00,3180", "00,110", "00+00:00,110"),
		"mixed time zones":       form("18:17:04.0319600", "20:17:04.0319600+0200", "2023-11-17 00", "2023-11-16 19", "00,110", "00 UTC-05,110"),
		"T and Z":                form(" 18", "T18", " 00", "T00", "00,", "00Z,"),
		"slashes, year first":    form("2023-11-16", "2023/11/16", "2023-11-17", "2023/11/17"),
		"slashes, day first":     form("2023-11-16", "16/11/2023", "2023-11-17", "17/11/2023"),
		"slashes, month first":   form("2023-11-16", "11/16/2023", "2023-11-17", "11/17/2023"),
		"points":                 form("2023-11-16", "16.11.2023", "2023-11-17", "17.11.2023"),
		"name of the month":      form("2023-11-16", "16 Nov 2023", "2023-11-17", "17-november-2023"),
		"month before the day":   form("2023-11-16", `"Nov 16, 2023`, "600,", `600",`, "2023-11-17", "Fri Nov 17 2023"),
		"twelve hours":           form("18:17:04.0319600", "6:17:04.0319600 PM", "00:00:00.5000000", "12:00:00.5000000 am"),
	} {
		if got, err := readAll(t, text); err != nil || !slices.Equal(got, azureRequests) {
			t.Errorf("%s: got %v, %v, want %v\n%s", name, got, err, azureRequests, text)
		}
	}
}

const mooncakeSample = `{"timestamp": 0, "input_length": 1030, "output_length": 500, "hash_ids": [1, 2, 3]}
{"timestamp": 5, "input_length": 1100, "output_length": 1, "hash_ids": [1, 2, 9]}
`

func TestEveryFormOfAMooncakeTraceReadsTheSame(t *testing.T) {
	want := []Request{{0, 1030, 0}, {5 * time.Millisecond, 1100, 1024}}
	form := func(oldnew ...string) string { return rewrite(t, mooncakeSample, oldnew...) }
	array := "[" + strings.TrimSuffix(form("}\n", "},\n"), ",\n") + "]\n"
	for name, text := range map[string]string{
		"as published":         mooncakeSample,
		"empty lines":          "\n  \n" + form("\n", "\n\n"),
		"array":                array,
		"array of many lines":  strings.ReplaceAll(array, ",", ",\n  "),
		"multi-line requests":  form(",", ",\n  "),
		"numbers with a point": form("1030", "1030.0", "[1, 2", "[1.0, 2.0", ": 5,", ": 5.0,"),
		"numbers as text":      form("1030", `"1030"`, "[1, 2", `["1", "2"`, ": 5,", `: "5",`),
	} {
		if got, err := readAll(t, text); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v, want %v\n%s", name, got, err, want, text)
		}
	}
}

func TestAmbiguousTracesAreRejectedWithAdvice(t *testing.T) {
	azure := func(oldnew ...string) string { return rewrite(t, azureSample, oldnew...) }
	mooncake := func(oldnew ...string) string { return rewrite(t, mooncakeSample, oldnew...) }
	for text, want := range map[string]string{
		azure("2023-11-16", "11/05/2023"):                             `line 2: TIMESTAMP is "11/05/2023 18:17:03.9799600": the order of day and month is ambiguous: write the year first`,
		azure("2023-11-16", "16/11/2023", "2023-11-17", "11/17/2023"): "line 4: TIMESTAMP is \"11/17/2023 00:00:00.5000000\": earlier lines use the opposite order of day and month",
		azure("2023-11-16", "16/11/23"):                               "year of four digits",
		azure("2023-11-17", "2023-11-31"):                             "line 4: TIMESTAMP is \"2023-11-31 00:00:00.5000000\", and there is no such day",
		azure("2023-11-16 18:17:03.9799600", "17:04.0"):               "line 2: TIMESTAMP is \"17:04.0\", which lacks hours or seconds",
		azure("18:17:03.9799600", "18:17"):                            "give the column the format yyyy-mm-dd hh:mm:ss.000",
		azure("4808", "4.808"):                                        `line 2: ContextTokens is "4.808", which may be 4808 or a fraction: write it without a separator`,
		azure(",", ";", "4808", "4,808"):                              `ContextTokens is "4,808", which may be 4808 or a fraction`,
		azure("4808", "4,808"):                                        "line 2: got 4 fields, want 3 as in the header: text that contains ',' has to be in quotes",
		azure("4808", "NaN"):                                          `line 2: ContextTokens is "NaN", want a whole number`,
		azure("4808", ""):                                             `line 2: ContextTokens is "", want a whole number`,
		azure("4808", "4808.5"):                                       `line 2: ContextTokens is "4808.5", want a whole number`,
		azure("4808", "4.81E+03"):                                     `line 2: ContextTokens is "4.81E+03", which may be rounded: write all its digits`,
		azure("2023-11-17", "2023-11-16"):                             "line 4: timestamp is 18h17m3.53196s before the previous request: sort the file by time",
		azure("GeneratedTokens\n", "GeneratedTokens\n,thousands,\n"):  `line 2: ContextTokens is "thousands"`,
		azure("GeneratedTokens", "ContextTokens"):                     "line 1: two columns have the name contexttokens",
		azure("ContextTokens", "Input"):                               "line 1 begins with \"TIMESTAMP,Input",
		azure("\n2023-11-17", "\nTotal"):                              `line 4: TIMESTAMP is "Total 00:`,
		azure("3180", `"3180`):                                        "line 3: ",
		azureSample + `2023-11-17 00:00:01,1,"` + strings.Repeat("x\n", traceRecord): "below line 4: one request takes more than",
		mooncake("1100", "1.100"):                 "line 2: input_length is \"1.100\"",
		mooncake("1100", `"0,512"`):               `line 2: input_length is "0,512", want a whole number`,
		mooncake("1030", "NaN"):                   "line 1: input_length is NaN",
		mooncake(", 9]", ", 9],"):                 "line 2: got a trailing comma",
		mooncake("1100", "\n\n1100 x"):            "line 4: invalid character 'x'",
		"[" + mooncake("}\n{", "},\n{"):           "line 2: the file ends inside a request or the list of requests",
		"[" + mooncake("}\n{", "},\n{") + "]\n[]": "line 4: got [ after the last request",
		"\n```json\n" + mooncakeSample:            "line 2: got a Markdown code fence",
	} {
		if _, err := readAll(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.200q:\ngot  %v\nwant %s", text, err, want)
		}
	}
}

// The test compares allocations, because timing is unreliable on a shared machine.
func TestTenTimesTheTraceTakesTenTimesTheWork(t *testing.T) {
	requests := func(sample string) string { _, rest, _ := strings.Cut(sample, "\n"); return rest }
	for name, c := range map[string][2]string{
		"azure":    {azureHeader + "\n", strings.Split(requests(azureSample), "\n")[0] + "\n"},
		"mooncake": {"", requests(mooncakeSample)},
		"array":    {"[" + strings.TrimSpace(requests(mooncakeSample)), ",\n" + strings.TrimSpace(requests(mooncakeSample))},
	} {
		work := func(n int) uint64 {
			r, err := newTraceReader("t", strings.NewReader(c[0]+strings.Repeat(c[1], n)+map[bool]string{true: "]"}[name == "array"]))
			if err != nil {
				t.Fatal(err)
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range n {
				if _, err := r.Next(); err != nil {
					t.Fatalf("%s: %v", name, err)
				}
			}
			runtime.ReadMemStats(&after)
			return after.TotalAlloc - before.TotalAlloc
		}
		if small, large := work(2_000), work(20_000); large > 12*small {
			t.Errorf("%s: %d bytes are allocated for 2,000 requests and %d for 20,000, want about ten times as many", name, small, large)
		}
	}
}

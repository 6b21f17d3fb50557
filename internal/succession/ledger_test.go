package succession

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const keep, most = 30 * time.Minute, 64

func (l *Ledger) missing() (names []string) {
	for _, v := range l.vacancies {
		if v.lost && !l.Replaced(v.name) {
			names = append(names, v.name)
		}
	}
	return names
}

func TestWhoIsMissing(t *testing.T) {
	for steps, want := range map[string]string{
		"lose a, run x":                                 "",
		"lose a, lose b, run x, run x":                  "b",
		"lose a, lose b, run x, run a":                  "",
		"lose a, run x, lose x":                         "x",
		"lose a, run x, stop x":                         "",
		"lose a, run x, run y, stop y":                  "",
		"lose a, run x, run y, stop b":                  "",
		"lose a, run x, wait 3m, stop b":                "a",
		"lose a, run x, wait 4m, stop b":                "",
		"lose a, run x, stop b, run b":                  "",
		"lose a, run x, stop b, lose b":                 "b",
		"lose a, stop b, wait 20m, run x":               "a",
		"lose a, stop b, run x, run b":                  "",
		"stop b, wait 3m, lose a, wait 9m, run x":       "a",
		"stop b, wait 4m, lose a, run x":                "",
		"stop b, run x, lose a, run y":                  "",
		"run x, stop b, lose a, run y":                  "",
		"run x, lose a, stop b, run y":                  "a",
		"run x, stop b, lose a, run b":                  "a",
		"lose a, run x:other":                           "a",
		"lose a, run x:?":                               "",
		"lose a, run x:?, run x:other":                  "a",
		"run x:other, run x:?, lose a, stop x, run y":   "",
		"lose a, wait 20m, lose b, wait 10m, run x":     "",
		"lose a, wait 20m, lose a, wait 10m, run x:new": "a",
	} {
		l, now := New(keep, most), time.Time{}
		for step := range strings.SplitSeq("run a, run b, wait 1h, "+steps, ", ") {
			verb, word, _ := strings.Cut(step, " ")
			name, model, _ := strings.Cut(word, ":")
			switch kind := (Kind{Model: model, AnyModel: model == "?"}); verb {
			case "run":
				l.Run(now, name, kind)
			case "stop":
				l.Stop(now, name)
			case "lose":
				l.Lose(now, name, kind)
			default:
				pause, _ := time.ParseDuration(word)
				now = now.Add(pause)
			}
		}
		if got := strings.Join(l.missing(), " "); got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}

// Healthy servers restart in every way, between crashes and their repair.
func TestAsManyAreMissingAsHaveCrashedWithoutRepair(t *testing.T) {
	for seed := range uint64(1000) {
		r, l, now := rand.New(rand.NewPCG(seed, 0)), New(keep, most), time.Time{}
		var running []string
		started, crashed := 0, 0
		start := func() {
			started++
			running = append(running, fmt.Sprint(started))
			l.Run(now, fmt.Sprint(started), Kind{})
		}
		for range 5 {
			start()
		}
		for step := range 40 {
			now = now.Add(time.Duration(r.IntN(40)) * time.Second)
			i := r.IntN(len(running))
			old := running[i]
			remove := func() { running = slices.Delete(running, i, i+1) }
			switch r.IntN(5) {
			case 0:
				l.Stop(now, old)
				remove()
				start()
			case 1:
				start()
				l.Stop(now, old)
				remove()
			case 2:
				l.Stop(now, old)
				l.Run(now, old, Kind{})
			case 3:
				if len(running) > 1 {
					l.Lose(now, old, Kind{})
					remove()
					crashed++
				}
			case 4:
				if crashed > 0 {
					start()
					crashed--
				}
			}
			if got := l.missing(); len(got) != crashed {
				t.Fatalf("seed %d, step %d: got %v missing, want %d", seed, step, got, crashed)
			}
		}
	}
}

func TestStopsAreForgottenBeforeLosses(t *testing.T) {
	l, now := New(keep, most), time.Time{}
	l.Lose(now, "lost", Kind{Role: "prefill"})
	for i := range 2 * most {
		l.Run(now, fmt.Sprint(i), Kind{Role: "decode"})
		l.Stop(now, fmt.Sprint(i))
	}
	if len(l.vacancies) != most || len(l.named) != most || len(l.running) != 0 || len(l.missing()) != 1 {
		t.Errorf("got %d vacancies, %d names, %d servers and %v missing", len(l.vacancies), len(l.named), len(l.running), l.missing())
	}
}

package tcp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/efatest"
	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

// linked is two connected providers in one process, with a pool each.
type linked struct {
	a, b     *Provider
	from, to *rdma.Memory
	source   rdma.RegionID
	target   rdma.RegionID
	session  rdma.SessionID // a's ID for the session
	grant    rdma.GrantID
}

func link(t testing.TB, c Config, poolBytes uint64) *linked {
	t.Helper()
	return linkOf(t, listen(t, c), listen(t, c), poolBytes, rdma.Near{})
}

// linkOf registers the pools as rings.
func linkOf(t testing.TB, a, b *Provider, poolBytes uint64, near rdma.Near) *linked {
	t.Helper()
	l := &linked{a: a, b: b, grant: rdma.GrantID{1}}
	l.session = rdma.SessionID{Peer: "b", Generation: rdma.Generation{Number: 1}}
	for _, x := range []struct {
		p  *Provider
		m  **rdma.Memory
		id *rdma.RegionID
	}{{l.a, &l.from, &l.source}, {l.b, &l.to, &l.target}} {
		m, err := rdma.NewMemory("pool", poolBytes)
		if err != nil {
			t.Fatal(err)
		}
		m.SetPinned()
		m.SetNear(near)
		d, err := x.p.Register(m)
		if err != nil {
			t.Fatal(err)
		}
		*x.m, *x.id = m, d.Region
		for i := uint64(0); i < poolBytes; i += 4096 {
			m.Bytes()[i] = 1 // fault in every page
		}
		t.Cleanup(func() {
			x.p.Close()
			m.Close()
		})
	}
	if err := l.b.Grant(rdma.Grant{ID: l.grant, Peer: "a", Ranges: []rdma.Range{
		{Region: l.target, Bytes: poolBytes, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{Count: 1}}},
	}}); err != nil {
		t.Fatal(err)
	}
	if err := l.b.Connect(rdma.Connection{Session: rdma.SessionID{Peer: "a", Generation: l.session.Generation}, Self: "b"}); err != nil {
		t.Fatal(err)
	}
	if err := l.a.Connect(rdma.Connection{Session: l.session, Self: "a", Dial: true, Endpoint: l.b.Endpoint()}); err != nil {
		t.Fatal(err)
	}
	awaitEvent[rdma.Connected](t, l.a)
	awaitEvent[rdma.Connected](t, l.b)
	return l
}

// awaitEvent skips events until one is an E.
func awaitEvent[E rdma.Event](t testing.TB, p *Provider) E {
	t.Helper()
	for {
		var evs [1]rdma.Event
		if _, err := p.Poll(t.Context(), evs[:]); err != nil {
			t.Fatal(err)
		}
		if e, ok := evs[0].(E); ok {
			return e
		}
	}
}

// scattered returns a write of n rows between random positions.
func (l *linked) scattered(rng *rand.Rand, rowBytes uint64, n int) *rdma.Write {
	rows := l.from.Len() / rowBytes
	c := rdma.Copy{
		Source: rdma.Place{Region: l.source, UnitStride: rowBytes}, Target: rdma.Place{Region: l.target, UnitStride: rowBytes},
		Bytes: rowBytes, Count: [2]uint32{1, 1}, Runs: make([]rdma.PairRun, n),
	}
	for i, target := range rng.Perm(int(rows))[:n] { // a repeated target could fail the frame's checksum
		c.Runs[i] = rdma.PairRun{Source: uint32(rng.Uint64N(rows)), Target: uint32(target), Count: 1}
	}
	return &rdma.Write{Tag: 1, Grant: l.grant, Copies: []rdma.Copy{c}}
}

// BenchmarkWrite posts writes of 8 MiB and keeps a few in flight. Their rows are scattered over
// pools that are larger than the CPU caches.
func BenchmarkWrite(b *testing.B) { benchmarkWrite(b, Config{}) }

func BenchmarkWriteTLS(b *testing.B) { benchmarkWrite(b, Config{TLS: fixed(member())}) }

func benchmarkWrite(b *testing.B, c Config) {
	for _, rowBytes := range []uint64{1 << 20, 64 << 10, 4 << 10, 1 << 10} {
		b.Run(fmt.Sprintf("row=%dK", rowBytes>>10), func(b *testing.B) {
			link(b, c, benchPoolBytes).stream(b, rowBytes)
		})
	}
}

// BenchmarkCPU gives the CPU time of both ends for a GB between two rings. That of efa is without the stand-in's threads.
// It includes the polling, which lasts as long as the stand-in copies.
func BenchmarkCPU(b *testing.B) {
	efatest.Run(b, func(b *testing.B, f *efatest.Fabric) {
		measure := func(b *testing.B, l *linked) {
			all, standIn := cpuTime(), f.CPUTime()
			l.stream(b, benchWriteBytes)
			standIn = f.CPUTime() - standIn
			gigabytes := float64(b.N) * benchWriteBytes / 1e9
			b.ReportMetric((cpuTime()-all-standIn).Seconds()*1e3/gigabytes, "cpu-ms/GB")
			b.ReportMetric(standIn.Seconds()*1e3/gigabytes, "stand-in-ms/GB")
		}
		b.Run("tcp", func(b *testing.B) { measure(b, link(b, Config{}, benchPoolBytes)) })
		linkP5 := func(b *testing.B) *linked {
			from, to := f.P5(), f.P5()
			return linkOf(b, listenEFA(b, from.Sysfs, Config{}), listenEFA(b, to.Sysfs, Config{}), benchPoolBytes, rdma.Near{PCI: from.GPUs[0]})
		}
		b.Run("efa", func(b *testing.B) { measure(b, linkP5(b)) })
		b.Run("efa without reads", func(b *testing.B) {
			l := linkP5(b)
			l.b.core.Sessions["a"].theirCards = skipsReads{}
			measure(b, l)
		})
	})
}

type skipsReads struct{ reads.Peer }

func (skipsReads) Read(context.Context, []byte, reads.Region, []reads.Span) error { return nil }

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

const benchWriteBytes, benchPoolBytes = 8 << 20, 512 << 20

// stream carries b.N writes.
func (l *linked) stream(b *testing.B, rowBytes uint64) {
	const inFlight = 8
	rng := rand.New(rand.NewPCG(1, 2))
	var ws [64]*rdma.Write
	for i := range ws {
		ws[i] = l.scattered(rng, rowBytes, int(benchWriteBytes/rowBytes))
	}
	b.SetBytes(benchWriteBytes)
	b.ReportAllocs()
	b.ResetTimer()
	evs := make([]rdma.Event, 64)
	for posted, done := 0, 0; done < b.N; {
		for posted < b.N && posted-done < inFlight {
			w := ws[posted%len(ws)]
			w.ID = rdma.WriteID(posted)
			if err := l.a.Post(l.session, []*rdma.Write{w}); err != nil {
				b.Fatal(err)
			}
			posted++
		}
		n, err := l.a.Poll(b.Context(), evs)
		if err != nil {
			b.Fatal(err)
		}
		for _, ev := range evs[:n] {
			if c, ok := ev.(rdma.Completed); ok {
				if c.Outcome != rdma.Landed {
					b.Fatal(c.Err)
				}
				done++
			}
		}
	}
}

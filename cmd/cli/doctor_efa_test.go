package cli

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvferry/tests/support/efatest"
	"kvferry/tests/support/extent"
	"kvferry/transport/efa"
	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

func TestDoctorOnEFA(t *testing.T) {
	t.Setenv(asProgram, "") // the child runs this test
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		p5, p6, old := f.P5(), f.P6(), f.WithoutReads()
		var firstOfEachGPU []string
		for cards := range slices.Chunk(p5.Cards, 4) {
			firstOfEachGPU = append(firstOfEachGPU, cards[0])
		}
		const certificates = "KVFERRY_TLS_CA=/ca KVFERRY_TLS_CERT=/cert KVFERRY_TLS_KEY=/key"
		for _, c := range []struct {
			host    *efatest.Host
			environ string
			used    []string
			want    string
		}{
			{p5, "NCCL_IB_HCA=mlx5", firstOfEachGPU, `yes +it can read(?s:.*)8 NICs are enough(?s:.*)near: ` + p5.Cards[0] + `:1: .*\n$`},
			{p5, "KVFERRY_RDMA_DEVICE=" + p5.Cards[9], p5.Cards[9:10], `no +other devices are named`},
			{p6, "", p6.Cards, `mlx5_0:1 .* no +efa takes the place of verbs`},
			{p6, "KVFERRY_RDMA_DEVICE=mlx5_0", nil, `rdma-device names other devices`},
			{p6, "KVFERRY_RDMA_DEVICE=mlx5_0," + p6.Cards[0], p6.Cards[:1], `efa takes the place`},
			{p6, "KVFERRY_RDMA_DEVICE=typo," + p6.Cards[0], p6.Cards, `warning: a node would not start: rdma-device typo: unknown`},
			{p6, "KVFERRY_REQUIRE=verbs", nil, `require asks for verbs`},
			{p6, "KVFERRY_PROVIDERS=tcp", nil, `providers leaves it out`},
			{p6, certificates, nil, `providers must name it`},
			{p6, certificates + " KVFERRY_PROVIDERS=efa", p6.Cards, `it can read`},
			{old, "", nil, `no +\w+ cannot read`},
			{old, "KVFERRY_RDMA_DEVICE=" + old.Cards[0], nil, `no +\w+ cannot read`},
		} {
			r, err := examine(&doctorFlags{sysfs: c.host.Sysfs, near: c.host.GPUs[0], environ: strings.Fields(c.environ)}, openVerbs)
			if err != nil {
				t.Fatalf("%s: %v", c.environ, err)
			}
			var out bytes.Buffer
			r.write(&out)
			lacks := func(card string) bool { return !slices.Contains(r.Used, card+":1") }
			if len(r.Used) != len(c.used) || slices.ContainsFunc(c.used, lacks) || !regexp.MustCompile(c.want).Match(out.Bytes()) {
				t.Errorf("%s: want the cards %v and %s in\n%s", c.environ, c.used, c.want, &out)
			}
			if len(r.Warnings) != strings.Count(c.want, "warning") {
				t.Errorf("%s: got the warnings %q", c.environ, r.Warnings)
			}
		}
	})
}

// lyingCards report a queue pair as destroyed although it goes on reading.
type lyingCards struct{ reads.Cards }

func (c lyingCards) Meet(greeting []byte) (reads.Peer, error) {
	p, err := c.Cards.Meet(greeting)
	return lyingPeer{p}, err
}

type lyingPeer struct{ reads.Peer }

func (p lyingPeer) Read(ctx context.Context, keys []byte, to reads.Region, spans []reads.Span) error {
	err := p.Peer.Read(ctx, keys, to, spans)
	if errors.Is(err, reads.ErrStuck) {
		return ctx.Err()
	}
	return err
}

func TestDoctorFindsOutWhetherACardCancelsReads(t *testing.T) {
	extent.Long(t, "watches targets for seconds")
	t.Setenv(asProgram, "") // the child runs this test
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for _, c := range []struct {
			fault        func(efatest.Group)
			lies         bool
			verdict, why string
		}{
			{fault: efatest.Group.Heal, verdict: "cancelled"},
			{fault: efatest.Group.FailDestruction, lies: true, verdict: "not-cancelled", why: errLateBytes.Error()},
			{fault: efatest.Group.FailDestruction, verdict: "not-cancelled", why: reads.ErrStuck.Error()},
			{fault: efatest.Group.FailReads, verdict: "untried", why: "security group"},
			{fault: efatest.Group.RefuseRegistration, verdict: "untried", why: "ulimit -l"},
		} {
			host := f.Small()
			var cards reads.Cards
			cards, err := efa.Open(efa.Config{Sysfs: host.Sysfs})
			if err != nil {
				t.Fatal(err)
			}
			c.fault(host.Group)
			if c.lies {
				cards = lyingCards{cards}
			}
			got := cancelVerdict(cancelAndWatch(cards, host.Cards[0], host.Cards[1]))
			if got.Verdict != c.verdict || !strings.Contains(got.Why, c.why) {
				t.Errorf("got %+v, want %s with %q", got, c.verdict, c.why)
			}
			if counted := host.Counters(); got.Verdict == "cancelled" && (counted.BytesInto == 0 || counted.Live != efatest.Objects{}) {
				t.Errorf("got %+v, want some bytes read, and no object left", counted)
			}
		}
	})
}

// stragglingCards place one more packet while the next queue pair is made.
type stragglingCards struct {
	reads.Cards
	offset int
	packet []byte // in the memory that was registered last
}

func (c *stragglingCards) Register(m *rdma.Memory) reads.Region {
	c.packet = m.Bytes()[c.offset:][:cancelStride]
	return c.Cards.Register(m)
}

func (c *stragglingCards) Meet(greeting []byte) (reads.Peer, error) {
	p, err := c.Cards.Meet(greeting)
	return &stragglingPeer{Peer: p, packet: c.packet}, err
}

type stragglingPeer struct {
	reads.Peer
	packet   []byte
	prepared bool
}

func (p *stragglingPeer) Prepare(ctx context.Context) error {
	if p.prepared {
		copy(p.packet, bytes.Repeat([]byte{cancelMark}, len(p.packet)))
	}
	p.prepared = true
	return p.Peer.Prepare(ctx)
}

func TestDoctorSeesOnePacketRightAfterACancel(t *testing.T) {
	extent.Long(t, "watches targets for seconds")
	t.Setenv(asProgram, "") // the child runs this test
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for _, offset := range []int{0, cancelBytes/2 + 1, cancelBytes - cancelStride} {
			host := f.Small()
			cards, err := efa.Open(efa.Config{Sysfs: host.Sysfs})
			if err != nil {
				t.Fatal(err)
			}
			err = cancelAndWatch(&stragglingCards{Cards: cards, offset: offset}, host.Cards[0], host.Cards[1])
			if !errors.Is(err, errLateBytes) {
				t.Errorf("at offset %d: got %v, want late bytes", offset, err)
			}
		}
	})
}

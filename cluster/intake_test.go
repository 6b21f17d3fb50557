package cluster

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// mute is a transport whose streams never answer.
type mute struct{ memberlist.Transport }

func (mute) DialTimeout(string, time.Duration) (net.Conn, error) {
	conn, _ := net.Pipe()
	return conn, nil
}

func TestStreamsWaitLongerOnlyUnderOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for signs, want := range map[uint64]time.Duration{0: time.Second, 0b11: time.Second + patienceStep} {
			start := time.Now()
			conn, _ := newIntake(mute{}, &loadMeter{start: start, signs: signs}).DialAddressTimeout(memberlist.Address{}, time.Second)
			conn.SetDeadline(start.Add(time.Second))
			if conn.Read(make([]byte, 1)); time.Since(start) != want {
				t.Errorf("signs %b: waited %v, want %v", signs, time.Since(start), want)
			}
		}
	})
}

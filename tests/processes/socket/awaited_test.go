package socket

import "testing"

// A decode engine that has outlived its node must learn that other nodes have stopped copying into its memory.
// The engine lists those nodes in Awaited. When a listed node has finished its copies, the engine's restarted node
// announces that node again, and the engine's client calls its Shared callback. The engine takes this announcement as
// proof that the copies have finished. A listed node must be announced even if it has no engines left.
func TestAnAwaitedNodeWithoutEnginesIsAnnouncedAgain(t *testing.T) {
	p := startNode(t, "p")
	d := startNode(t, "d", p)
	a, b := startEngine(t, p, prefill, "p0"), startEngine(t, d, decode, "d0")
	b.paired(a.Instance)
	b.await("process that may copy", func(k *observed) bool {
		for node := range k.shared {
			b.Awaited = []string{node}
		}
		return len(k.shared) == 1
	})
	a.cut()
	b.await("end of the pair", func(k *observed) bool { return !k.pairs[a.Instance] })
	d.kill()
	d = d.restart(p)
	b.forget()
	b.attach()
	b.await("process that copied", func(k *observed) bool { return len(k.shared) == 1 })
	p.close()
	d.close()
}

package tcp

import (
	"testing"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

func listen(t testing.TB, c Config) *Provider {
	t.Helper()
	c.Bind = "127.0.0.1:0"
	p, err := Listen(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func TestContract(t *testing.T) {
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		return listen(t, Config{Checksum: ChecksumOff}), listen(t, Config{})
	})
}

// Small frames split rows and units, and many are in flight when one is refused.
func TestContractWithSmallFrames(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		c := Config{FrameBytes: 100_000, Connections: 3, Checksum: ChecksumFull}
		return listen(t, c), listen(t, c)
	})
}

func TestContractWithTLS(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		return listen(t, Config{Checksum: ChecksumOff, TLS: fixed(member())}), listen(t, Config{TLS: fixed(member())})
	})
}

func TestContractWithTLSAndSmallFrames(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		c := Config{FrameBytes: 100_000, Connections: 3, Checksum: ChecksumFull, TLS: fixed(member())}
		return listen(t, c), listen(t, c)
	})
}

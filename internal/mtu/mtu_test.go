package mtu

import (
	"net"
	"testing"
)

// tests/processes has the networks that do lose large packets.
func TestAPortThatNeverReadsOrIsClosedLosesNoPackets(t *testing.T) {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := port.Addr().String()
	if LosesLargePackets(address, nil) {
		t.Error("a port that never reads: got lost packets")
	}
	if err := port.Close(); err != nil {
		t.Fatal(err)
	}
	if LosesLargePackets(address, nil) {
		t.Error("a closed port: got lost packets")
	}
}

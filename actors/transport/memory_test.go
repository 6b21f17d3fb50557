package transport_test

import (
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/transport/rdma"
)

// Registering a large pool is slow, so the actor keeps serving rooms in the meantime. If the engine
// stops during registration, EndOwner.Done is called only after the memory has been deregistered.
func TestRegistrationDoesNotBlockTheActor(t *testing.T) {
	g := newGrants(t)
	hold := make(chan struct{})
	g.tcp.hold = hold
	m, err := rdma.NewMemory("large", 4096)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	g.send(&actors.RegisterMemory{Owner: g.system.NewLocalPID("large"), Memory: []*rdma.Memory{m}})
	free := make(chan bool, 1)
	g.send(&actors.EndOwner{Owner: g.system.NewLocalPID("large"), Done: func(int) { free <- true }})
	answered := make(chan bool)
	go func() {
		g.inFlight()
		close(answered)
	}()
	select {
	case <-answered:
	case <-time.After(10 * time.Second):
		close(hold)
		t.Fatal("the actor blocks during a registration")
	}
	select {
	case <-free:
		t.Error("the memory is reported free while a provider registers it")
	default:
	}
	close(hold)
	select {
	case <-free:
	case <-time.After(10 * time.Second):
		t.Fatal("the memory is never free")
	}
	if len(g.shm.gone) != 1 || len(g.tcp.gone) != 1 {
		t.Errorf("%d and %d regions were deregistered, want 1 with each provider", len(g.shm.gone), len(g.tcp.gone))
	}
}

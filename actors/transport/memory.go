package transport

import (
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// registration is the memory of one engine.
type registration struct {
	owner   *actor.PID
	regions []*messages.Region
	busy    bool    // providers are registering it
	ending  *ending // set when the engine is gone

	engine messages.Engine // set once the engine has to do with a ring, its own or a peer's
	ring   *actors.Ring    // nil if the engine's cache is mapped
}

type (
	// registered carries the result of a registration from its goroutine.
	registered struct {
		registration *registration
		regions      []*messages.Region
		err          error
	}

	// deregistered reports that the memory of a stopped engine is deregistered.
	deregistered struct{ ending *ending }
)

// inBackground runs work in a goroutine and sends the result to the actor. Devices take seconds to pin or unpin
// 10 GiB, and other rooms must go on meanwhile.
func (a *Actor) inBackground(work func() any) {
	if a.env.Pump != nil { // a simulation, which has one goroutine
		a.sendSelf(work())
		return
	}
	a.pumps.Go(func() { a.sendSelf(work()) })
}

// onRegisterMemory registers with every provider, or with none.
func (a *Actor) onRegisterMemory(m *actors.RegisterMemory) {
	r := &registration{owner: m.Owner, busy: true, ring: m.Ring}
	a.memory[m.Owner.Id] = r
	memory := m.Memory
	if m.Ring != nil {
		memory = memory[len(memory)-1:]
	}
	a.inBackground(func() any {
		regions, err := a.register(memory)
		return &registered{registration: r, regions: regions, err: err}
	})
}

func (a *Actor) onRegistered(c actor.Context, m *registered) {
	r := m.registration
	r.busy, r.regions = false, m.regions
	if r.ending != nil { // the engine has stopped and needs no answer
		a.endIfDone(r.ending)
		return
	}
	if m.err != nil {
		delete(a.memory, r.owner.Id)
	} else if r.ring != nil {
		a.attachRing(c, r)
	}
	c.Send(r.owner, &actors.MemoryRegistered{Regions: r.regions, Err: m.err})
}

// register registers all memory with every provider. It runs in a background goroutine.
func (a *Actor) register(all []*rdma.Memory) ([]*messages.Region, error) {
	regions := make([]*messages.Region, 0, len(all))
	for i, memory := range all {
		region := &messages.Region{Bytes: memory.Len()}
		regions = append(regions, region)
		for _, p := range a.providers {
			d, err := p.Register(memory)
			if errors.Is(err, rdma.ErrDeviceMemory) {
				err = fmt.Errorf("%w: every provider of the node must reach device memory: use verbs alone", err)
			}
			if err != nil {
				a.deregister(regions)
				return nil, fmt.Errorf("register memory %d (%q, %d bytes) with %s: %w", i, memory.Name(), memory.Len(), p.Name(), err)
			}
			region.Keys = append(region.Keys, &messages.RegionKey{Provider: p.Name(), Region: uint64(d.Region), Opaque: d.Opaque})
		}
	}
	return regions, nil
}

// deregister removes regions from their providers. It runs in a background goroutine.
func (a *Actor) deregister(regions []*messages.Region) {
	for _, region := range regions {
		for _, key := range region.Keys {
			p := a.provider(key.Provider)
			if err := p.Deregister(rdma.RegionID(key.Region)); err != nil && !errors.Is(err, rdma.ErrClosed) {
				a.env.Log.Error("deregistering failed; the memory stays reachable until the node stops",
					zap.String("provider", key.Provider), zap.Uint64("region", key.Region), zap.Error(err))
			}
		}
	}
}

// regionID returns a provider's ID for region i of an engine.
func regionID(regions []*messages.Region, i uint32, provider string) (rdma.RegionID, error) {
	if int(i) >= len(regions) {
		return 0, fmt.Errorf("region %d is not registered, the engine has %d", i, len(regions))
	}
	for _, key := range regions[i].Keys {
		if key.Provider == provider {
			return rdma.RegionID(key.Region), nil
		}
	}
	return 0, fmt.Errorf("region %d is not registered with provider %s", i, provider)
}

package paths

import (
	"slices"

	"kvferry/messages"
)

// Memory is the regions of one engine, and what decides how they are reached.
type Memory struct {
	Regions []*messages.Region
	Settings
}

// Settings is what an engine and its node say about paths and verification. Region in kvferry.proto describes each field.
type Settings struct {
	Indirect     string
	IndirectCode string
	NoRing       bool
	Flush        messages.Flush
	Verify       messages.Verify
	Unsummed     string
	Links        *messages.GpuLinks
	HostOutbox   bool
}

// Read returns the Memory that a description lists. The released messages carry the settings in the last region.
func Read(regions []*messages.Region) Memory {
	m := Memory{Regions: regions}
	r := m.last()
	m.Settings = Settings{r.GetIndirect(), r.GetIndirectCode(), r.GetNoRing(), r.GetFlush(), r.GetVerify(), r.GetUnsummed(), r.GetLinks(), r.GetHostOutbox()}
	return m
}

// Describe is the reverse of Read. It changes the last region, which must exist.
func (m Memory) Describe() []*messages.Region {
	r := m.last()
	r.Indirect, r.IndirectCode = m.Indirect, m.IndirectCode
	r.NoRing, r.Flush, r.Verify, r.Unsummed = m.NoRing, m.Flush, m.Verify, m.Unsummed
	r.Links, r.HostOutbox = m.Links, m.HostOutbox
	return m.Regions
}

func (m Memory) first() *messages.Region {
	if len(m.Regions) == 0 {
		return nil
	}
	return m.Regions[0]
}

// last returns the ring, if the engine has one.
func (m Memory) last() *messages.Region {
	if len(m.Regions) == 0 {
		return nil
	}
	return m.Regions[len(m.Regions)-1]
}

// HasRing reports whether the engine can copy its cache itself.
func (m Memory) HasRing() bool { return m.last().GetSlotBytes() > 0 }

// OnDevice reports whether a provider has registered the cache as device memory.
func (m Memory) OnDevice() bool { return m.first().GetDevice() }

// ReachedBy reports whether a provider has registered the cache. A provider has all its regions or none.
func (m Memory) ReachedBy(provider string) bool {
	return slices.ContainsFunc(m.first().GetKeys(), func(k *messages.RegionKey) bool { return k.GetProvider() == provider })
}

package shm

import (
	"slices"

	"kvferry/transport/rdma"
)

// known is the copier's cached copy of one of the peer's grants.
type known struct {
	token   token
	permit  *rdma.Permit
	ids     []rdma.RegionID
	regions []*mapping
	ranges  []rdma.Range

	faults     int  // page faults that the copier has taken under this grant
	prefaulted bool // see prefaultAhead
}

// dead reports whether one of the grant's regions was unmapped. The cache or an unfinished
// write may still refer to such a grant. The caller must hold outbound.mapped.
func (k *known) dead() bool {
	return slices.ContainsFunc(k.regions, func(m *mapping) bool { return m.bytes == nil })
}

// target returns the memory of one of the grant's regions.
func (k *known) target(id rdma.RegionID) *mapping { return k.regions[slices.Index(k.ids, id)] }

// admit returns a write's grant if it covers every row. The error is a refusal or a socket
// error.
func (c *copier) admit(w *rdma.Write) (*known, error) {
	k := c.known[w.Grant]
	if k == nil || !c.out.holds(k.token) {
		var err error
		if k, err = c.learn(w.Grant); err != nil {
			return nil, err
		}
	}
	if k.permit.CoversAll("target", w.Copies) != nil {
		return nil, refusedOutside
	}
	return k, nil
}

// learn reads a grant from the table.
func (c *copier) learn(id rdma.GrantID) (*known, error) {
	delete(c.known, id)
	k := &known{token: c.out.find(id)}
	if k.token == 0 {
		return nil, refusedUnknown
	}
	raw, err := c.read(id, k)
	if err != nil {
		return nil, err
	}
	g := rdma.Grant{ID: id}
	if g.Ranges, err = parseRanges(raw); err != nil {
		return nil, refusedBroken
	}
	var broken error // a socket error
	k.permit, err = rdma.Compile(&g, func(id rdma.RegionID) (uint64, bool) {
		i := slices.Index(k.ids, id)
		if i < 0 {
			m, e := c.out.region(id)
			if m == nil {
				broken = e
				return 0, false
			}
			i = len(k.ids)
			k.ids, k.regions = append(k.ids, id), append(k.regions, m)
		}
		return uint64(len(k.regions[i].bytes)), true
	})
	switch {
	case broken != nil:
		return nil, broken
	case err != nil:
		return nil, refusedBroken
	}
	k.ranges = g.Ranges
	c.remember(id, k)
	return k, nil
}

// read copies a grant's description out of the table. It works in chunks, so that Revoke waits
// little.
func (c *copier) read(id rdma.GrantID, k *known) (raw []byte, err error) {
	v := c.out.view
	at := entryAt(k.token.entry())
	for n := uint64(1); uint64(len(raw)) < n; {
		if !c.begin(k) {
			return nil, refusedRevoked
		}
		// The receiver may clear the token, but leaves the other fields alone until c.end.
		low, high, _ := halves(id)
		offset, length := v.at(at+entryOffset).Load(), v.at(at+entryLength).Load()
		if v.at(at+entryLow).Load() != low || v.at(at+entryHigh).Load() != high {
			err = refusedUnknown
		} else if length > descriptionMax || length < uint64(len(raw)) || offset < tableArena || offset > tableBytes-length {
			err = refusedBroken
		} else {
			n = length
			done := uint64(len(raw))
			raw = append(raw, v.bytes[offset+done:offset+min(done+chunkBytes, length)]...)
		}
		c.end()
		if err != nil {
			return nil, err
		}
	}
	return raw, nil
}

// remember caches a grant. It evicts revoked grants whenever the cache has doubled.
func (c *copier) remember(id rdma.GrantID, k *known) {
	if len(c.known) >= c.sweepAt {
		for old, x := range c.known {
			if !c.out.holds(x.token) {
				delete(c.known, old)
			}
		}
		c.sweepAt = max(knownMin, 2*len(c.known))
	}
	c.known[id] = k
}

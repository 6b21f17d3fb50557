// Package packing packs the rows of a cache into slots, and checks what a peer has packed.
//
// A sender's Cursor cuts its copies into a Slot, and may end inside a page or a row. The slot's Table says where each byte
// lies in the cache of one side. An engine gathers or scatters by it. A receiver trusts no table: Measure checks
// it against the slot, and a Permit against the room's grant.
//
// The package is pure, and knows no state machine. Package ring decides when a slot is filled.
package packing

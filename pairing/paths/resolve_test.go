package paths

import (
	"errors"
	"reflect"
	"testing"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

func TestRoomsResolveOnlyForTheDirectProvider(t *testing.T) {
	gpu := func(id uint64) Memory {
		return Read([]*messages.Region{{Device: true, Keys: []*messages.RegionKey{{Provider: "verbs", Region: id}, {Provider: "other", Region: id + 1}}}})
	}
	source, target := gpu(10), gpu(20)
	left := errors.New("left to the transport")
	for _, c := range []struct {
		provider string
		region   uint32
		source   Memory
		want     error
	}{{"verbs", 0, source, nil}, {"other", 0, source, left}, {"verbs", 1, source, left}, {"verbs", 0, Memory{}, left}} {
		copies, err := DirectCopies([]kv.Copy{{Target: kv.Place{Region: c.region}}}, c.source, target).For(c.provider, func() ([]rdma.Copy, error) { return nil, left })
		if err != c.want || err == nil && !reflect.DeepEqual(copies, []rdma.Copy{{Source: rdma.Place{Region: 10}, Target: rdma.Place{Region: 20}}}) {
			t.Errorf("%+v: got copies %+v, error %v", c, copies, err)
		}
		ranges, err := DirectRanges([]kv.Range{{Region: c.region}}, c.source, target).For(c.provider, func() ([]rdma.Range, error) { return nil, left })
		if err != c.want || err == nil && !reflect.DeepEqual(ranges, []rdma.Range{{Region: 20}}) {
			t.Errorf("%+v: got ranges %+v, error %v", c, ranges, err)
		}
	}
}

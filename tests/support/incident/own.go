package incident

import (
	"context"
	"errors"
	"time"

	"kvferry/node"
)

// SendOwn opens a room of one token at an instance with OwnPages and one rank. The returned function aborts the room with a reason,
// or computes it if that is "", and waits for the result.
func (c *Cluster) SendOwn(prefill Instance, room uint64, request string) (end func(reason string) error) {
	reasons, opened, result := make(chan string, 1), make(chan struct{}), make(chan error, 1)
	q := node.SendRequest{Room: room, Tokens: 1, Wait: patience, RequestID: request, Place: c.place()}
	go func() {
		_, err := prefill.Prefill[0].Transfer(c.ctx, q, func(ctx context.Context, _ *node.Source) error {
			close(opened)
			select {
			case reason := <-reasons:
				if reason != "" {
					return errors.New(reason)
				}
			case <-ctx.Done():
			}
			return nil
		})
		result <- err
	}()
	select {
	case <-opened:
	case err := <-result:
		c.t.Fatalf("room %d: %v", room, err)
	}
	return func(reason string) error {
		reasons <- reason
		return <-result
	}
}

// ReceiveOwn opens the decode side of such a room. The channel gets the result.
func (c *Cluster) ReceiveOwn(prefill, decode Instance, room uint64, request string, wait time.Duration) <-chan error {
	result := make(chan error, 1)
	q := node.ReceiveRequest{Room: room, Prefill: prefill.Name, Length: 1, Wait: wait, RequestID: request, Place: c.place()}
	go func() {
		_, err := decode.Decode[0].Transfer(c.ctx, q, nil)
		result <- err
	}()
	return result
}

func (c *Cluster) place() *node.Placement {
	c.nextPage++
	return node.Place(c.nextPage)
}

package tunnel

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"

	"github.com/parley-mesh/parley/internal/control/api"
)

// command represents a running "parley expose", which dials its program when the agent asks it to.
type command struct {
	set   *Set
	label string
	asks  chan api.PortCall
	gone  chan struct{}
}

type dialRequest struct {
	answer chan dialed
	closed chan struct{} // closed when Dial has returned
}

type dialed struct {
	local End
	err   error
}

func (c *command) String() string { return c.label }

func (c *command) Dial(ctx context.Context) (End, error) {
	call := api.PortCall{ID: rand.Text()} // unguessable by other clients of the agent
	q := dialRequest{answer: make(chan dialed), closed: make(chan struct{})}
	c.set.dialRequests.Store(call.ID, q)
	defer c.set.dialRequests.Delete(call.ID)
	defer close(q.closed)
	for asks := c.asks; ; {
		select {
		case asks <- call:
			asks = nil
		case d := <-q.answer:
			return d.local, d.err
		case <-c.gone:
			return nil, errors.New(`its "parley expose" has exited`)
		case <-ctx.Done():
			return nil, errors.New(`the program or its "parley expose" does not respond`)
		}
	}
}

// Expose offers a command's port until ctx is done or the iteration stops. It yields an empty call once the name is
// offered, and then one call for each connection that the command must dial. The command responds with [Set.Answer].
func (s *Set) Expose(ctx context.Context, offer api.Port) iter.Seq2[api.PortCall, error] {
	return func(yield func(api.PortCall, error) bool) {
		c := &command{set: s, label: offer.To, asks: make(chan api.PortCall), gone: make(chan struct{})}
		defer close(c.gone)
		p, err := s.expose(offer.Name, offer.Groups, c)
		if err != nil {
			yield(api.PortCall{}, err)
			return
		}
		defer p.close()
		var call api.PortCall
		for yield(call, nil) {
			select {
			case call = <-c.asks:
			case <-p.closed:
				yield(api.PortCall{}, errStopping)
				return
			case <-ctx.Done():
				return
			}
		}
	}
}

// Answer delivers the result of the dial for the call with that id. It closes a connection that arrives too late.
func (s *Set) Answer(id string, local End, err error) {
	if found, ok := s.dialRequests.Load(id); ok {
		q := found.(dialRequest)
		select {
		case q.answer <- dialed{local, err}:
			return
		case <-q.closed:
		}
	}
	if err == nil {
		local.finish(s.ctx, nil)
	}
}

// Connect dials a remote port for a command, and then calls borrow to get the command's End. It returns once copying
// between the two has started.
func (s *Set) Connect(ctx context.Context, to api.PortTarget, borrow func() (End, error)) error {
	remote, err := s.node.Dial(ctx, to)
	if err != nil {
		return err
	}
	local, err := borrow()
	if err != nil {
		remote.finish(ctx, err)
		return nil // the command has exited
	}
	if !s.tasks.Start(func() { _ = s.join(local, remote) }) { // join reports a failure to the command
		remote.finish(ctx, errStopping)
		local.finish(ctx, errStopping)
	}
	return nil
}

package unicast

import (
	"context"
	"errors"
	"slices"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// pingMember pings the member env.To. Unless awaitDial is set, it waits at most connectWait for a connection.
func (g *groups) pingMember(c *callState, env *wirefmt.Envelope, awaitDial bool) (r memberCall) {
	if !awaitDial || g.isSelf(env.To) {
		g.send(c, env, &r)
		return r
	}
	var class retryClass
	c.retry = retry{}
	_, r.failure, class = g.m.attempt(c, env)
	r.unreachable = class != final
	return r
}

// ping pings the members of a group in random order until one responds, and sets env.To to that member. If none
// responds, a second round waits for slow connections and uses relays.
func (g *groups) ping(c *callState, env *wirefmt.Envelope) (failure *Error) {
	members, err := g.awaitList(c.ctx, env.To)
	if err != nil {
		return notDelivered("", err)
	}
	if o := &c.options; o.owned {
		members = []jobs.Member{members[jobs.Owner(members, o.owner)]}
	}
	for i, w := range slices.Concat(members, members) {
		env.To = w.Name
		failure = g.pingMember(c, env, i >= len(members)).failure
		if failure == nil {
			return nil
		}
		failure.Node = w.Name
		if c.ctx.Err() != nil {
			break
		}
	}
	return failure
}

// openStream opens a stream to the member with which this node has the fewest streams. If the outcome is NotDelivered,
// it tries the next member. It repeats the whole list with backoff as long as some member is unreachable or busy.
func (g *groups) openStream(ctx context.Context, group, topic string) (s *Stream, failure *Error) {
	m := g.m
	defer func() {
		if failure != nil {
			failure.Group = group
		}
	}()
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	c.used = true
	for backoff, awaitDial := streamBackoff, false; ; awaitDial = true {
		members, err := g.awaitList(c.ctx, group)
		if err != nil {
			return nil, notDelivered("", err)
		}
		m.streams.sortByStreams(members)
		hopeless := true
		for _, w := range members {
			// Ping first to skip dead members. Opening a stream to one would have the outcome Unknown, which prevents
			// failover.
			r := g.pingMember(c, &wirefmt.Envelope{Kind: codec.KindPing, From: m.name, To: w.Name}, awaitDial)
			if r.failure != nil {
				failure = notDelivered(r.failure.URL, r.failure.Err)
			} else {
				s, failure = m.streams.open(c.ctx, w.Name, topic, 0)
			}
			if failure == nil {
				s.noteGroup(group)
				return s, nil
			}
			failure.Node = w.Name
			if failure.Outcome != NotDelivered || ctx.Err() != nil || errors.Is(failure, ErrClosed) {
				return nil, failure
			}
			hopeless = hopeless && !r.unreachable && !errors.Is(failure, ErrBusy)
		}
		if hopeless {
			return nil, failure
		}
		if !backoff.Sleep(c.ctx) {
			failure.Err = wiring.Interrupted(failure.Err, await.Cause(c.ctx))
			return nil, failure
		}
	}
}

func (x *streams) sortByStreams(members []jobs.Member) {
	x.mu.Lock()
	defer x.mu.Unlock()
	open := func(w jobs.Member) int {
		if p := x.peers[w.Name]; p != nil {
			return p.streams
		}
		return 0
	}
	slices.SortStableFunc(members, func(a, b jobs.Member) int { return open(a) - open(b) })
}

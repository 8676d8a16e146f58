package unicast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

const (
	askFrom     = 64 << 10               // bytes of a body that is only sent for a reserved slot
	connectWait = 200 * time.Millisecond // for a connection, before the job goes to another member

	// maxUnknown is how many members may vanish with one Idempotent job. The job may be what kills them.
	maxUnknown = 2
)

var errSlowConnect = fmt.Errorf("no connection within %v", connectWait)

// result is what came of one attempt at one member.
type result struct {
	body    []byte
	failure *Error
	route
	room        int  // -1: not reported
	unreachable bool // the failure is not the answer of the member's handler or limits
	unsent      bool // the failure is the caller's, and the member was not involved
	keyed       bool // the job has an idempotency key
	idempotent  bool // the job may go on to another member after Unknown
}

// replyNote is what judge keeps of a reply for the sender of a job.
type replyNote struct {
	room           uint16
	unknownVersion bool // the peer could not even read the id
}

func (g *groups) isSelf(node string) bool { return node == g.m.name && g.m.handler != nil }

// call sends env to a member of the group env.To.
func (g *groups) call(c *call, env codec.Envelope) (reply []byte, failure *Error) {
	c.used = true
	group := env.To
	if env.Kind == codec.KindPing {
		failure = g.ping(c, &env)
	} else {
		reply, failure = g.dispatch(c, &env)
	}
	if failure != nil {
		failure.Group = group
		if failure.Outcome != NotDelivered {
			c.options.reportNode(failure.Node)
		}
		return nil, failure
	}
	c.options.reportNode(env.To)
	if c.options.via != nil {
		*c.options.via = c.via
	}
	return reply, nil
}

// dispatch tries members until one has handled env, or may have. It leaves the last one in env.To.
func (g *groups) dispatch(c *call, env *codec.Envelope) ([]byte, *Error) {
	o := &c.options
	if o.extras.Key != "" && !o.owned {
		return nil, notDelivered("", errKeyNeedsNode)
	}
	key, spec := queueKey{group: env.To, topic: env.Topic, kind: env.Kind}, o.job
	if spec == nil {
		spec = &Job{}
	}
	if reservedTopic(env.Topic) {
		key.topic, key.reserved, key.unlisted = spec.Topic, env.Topic, len(spec.Members) > 0
	}
	q := g.queue(key)
	defer q.calls.Add(-1)
	j := job{key: o.owner, owned: o.owned, avoid: spec.Avoid, grace: o.restartWait,
		asks: spec.Prepare != nil || len(env.Body) > askFrom}
	// An attempt concerns one instance of one member. Only this loop goes on to another.
	idempotent := o.idempotent
	o.idempotent, o.restartWait = false, 0

	var unknown []*Error
	for {
		if failure := q.next(c, &j, spec); failure != nil {
			return nil, afterUnknown(unknown, failure)
		}
		a := &j.attempt
		env.To, env.Extras = a.to.name, o.extras
		if !a.legacy {
			env.Extras.Job = codec.Job{Group: key.group, Topic: spec.Topic, RTT: a.rtt, Ticket: a.ticket, Unlisted: key.unlisted}
		}
		r := result{route: a.route, room: -1, keyed: o.extras.Key != "", idempotent: idempotent}
		if err := g.prepare(c, env, spec); err != nil {
			r.failure, r.unsent = notDelivered("", err), true
		} else {
			g.send(c, env, &r)
		}
		q.finish(&j, &r)
		failure := r.failure
		if failure == nil {
			return r.body, nil
		}
		failure.Node = env.To
		switch {
		case failure.Outcome == Handled:
			return nil, failure
		case errors.Is(failure, ErrKeyReused):
			return nil, afterUnknown(unknown, failure)
		case failure.Outcome == Unknown:
			if unknown = append(unknown, failure); !idempotent || !r.unreachable || c.ctx.Err() != nil {
				return nil, failure
			}
			if len(unknown) == maxUnknown {
				failure.Err = fmt.Errorf("%w; %s was lost with this message too, so no further member gets it", failure.Err, unknown[0].Node)
				return nil, failure
			}
		case r.unsent:
			return nil, afterUnknown(unknown, failure)
		case r.legacy != a.legacy:
			j.tries--
		case isFinal(failure, env.To):
			j.excluded, j.last = append(j.excluded, env.To), failure
		}
		if spec.Rejected != nil && failure.Outcome == NotDelivered {
			spec.Rejected(failure.Err)
		}
	}
}

// afterUnknown returns the failure of a call whose last attempt was not delivered.
func afterUnknown(earlier []*Error, last *Error) *Error {
	if len(earlier) == 0 {
		return last
	}
	first := earlier[0]
	first.Err = fmt.Errorf("%w; then: %w", first.Err, last.Err)
	return first
}

// prepare completes env for its member. An error ends the call.
func (g *groups) prepare(c *call, env *codec.Envelope, spec *Job) (err error) {
	switch {
	case g.m.ctx.Err() != nil:
		return ErrClosed
	case c.ctx.Err() != nil:
		return await.Cause(c.ctx)
	case c.options.hasTTL && c.options.expired(time.Now(), env):
		return ErrExpired
	case spec.Prepare == nil:
		return nil
	}
	env.Body, err = spec.Prepare(env.To)
	if limit := g.m.cfg.maxReserved(); err == nil && len(env.Body) > limit {
		err = &codec.LimitError{What: "body", Size: len(env.Body), Limit: limit}
	}
	return err
}

// send delivers env to one member. If the connection breaks after the write, it asks the same instance
// again: until that answers or has ended, or only once if the job may go to another member.
func (g *groups) send(c *call, env *codec.Envelope, r *result) {
	m := g.m
	c.retry, c.via = retry{}, ""
	if g.isSelf(env.To) {
		r.body, r.failure = m.own.exchange(c, m, *env)
		r.room = int(g.room(env)) - 1
		return
	}
	if r.legacy && env.Kind == codec.KindPush {
		r.failure = m.push(c, env)
		r.unreachable = r.failure != nil
		return
	}
	if g.sendOnce(c, env, r) == lost && env.Kind != codec.KindPing {
		if r.failure = m.awaitRetry(c, env, lost, r.failure); r.failure == nil && !r.idempotent {
			r.body, r.failure = m.exchange(c, env)
			r.unreachable = r.failure != nil && r.failure.Outcome == Unknown
			return
		}
		if r.failure == nil {
			if g.sendOnce(c, env, r); r.failure != nil {
				r.failure = c.retry.finalError(c.ctx, r.failure)
				r.unreachable = r.unreachable || r.failure.Outcome == Unknown
			}
		}
	}
	if r.failure != nil && r.failure.Outcome == Unknown && errors.Is(c.ctx.Err(), context.Canceled) {
		m.pool.Cancel(env.To, env.ID)
	}
}

// sendOnce is one exchange with a member. A job waits only briefly for a connection.
func (g *groups) sendOnce(c *call, env *codec.Envelope, r *result) (f retryClass) {
	m := g.m
	c.note = replyNote{}
	if r.relayed && env.Kind == codec.KindPing {
		r.body, r.failure, f = m.attempt(c, env)
	} else if l, failure := g.connect(c.ctx, env.To); failure != nil {
		r.failure, f = failure, classOf(failure, env.To)
	} else {
		r.body, r.failure, f = m.exchangeOn(c, l, env)
		if r.rtt == 0 {
			r.rtt = boundRTT(l.Conn.RTT())
		}
		r.relayed = false // there is a connection, if only through a relay
		l.Release()
	}
	r.room, r.unreachable = int(c.note.room)-1, f != final
	r.legacy = r.legacy || c.note.unknownVersion
	r.unsent = r.failure != nil && r.failure.Outcome == NotDelivered && errors.Is(r.failure, sp.ErrTooLarge)
	return f
}

// connect returns a connection to node within connectWait. Release must follow.
func (g *groups) connect(ctx context.Context, node string) (*peer.Link, *Error) {
	if l := g.m.pool.Enter(peer.Calls, node); l != nil {
		return l, nil
	}
	brief, cancel := context.WithTimeout(ctx, connectWait)
	defer cancel()
	l, failure := g.m.connect(brief, peer.Calls, node, peer.FirstDial)
	if failure != nil && brief.Err() != nil {
		failure.Err = errSlowConnect
	}
	return l, failure
}

// ping pings members in random order until one answers, and leaves it in env.To.
// A second round waits for slow connections and uses relays.
func (g *groups) ping(c *call, env *codec.Envelope) (failure *Error) {
	members, err := g.awaitList(c.ctx, env.To)
	if err != nil {
		return notDelivered("", err)
	}
	if o := &c.options; o.owned {
		members = []*member{ownerAmong(members, o.owner)}
	}
	for i, w := range slices.Concat(members, members) {
		env.To = w.name
		r := result{route: route{relayed: i >= len(members)}}
		if g.send(c, env, &r); r.failure == nil {
			return nil
		}
		failure, r.failure.Node = r.failure, w.name
		if c.ctx.Err() != nil {
			break
		}
	}
	return failure
}

// openStream opens a stream at the member with which this node has the fewest.
// It tries the next member after NotDelivered, and all again while some may still accept.
func (g *groups) openStream(ctx context.Context, group, topic string) (s *Stream, failure *Error) {
	m := g.m
	defer func() {
		if failure != nil {
			failure.Group = group
		}
	}()
	c := m.begin(ctx)
	defer m.end(c)
	c.used = true
	for pause, patient := streamBackoff, false; ; patient = true {
		members, err := g.awaitList(c.ctx, group)
		if err != nil {
			return nil, notDelivered("", err)
		}
		m.streams.sortByStreams(members)
		hopeless := true
		for _, w := range members {
			// Opening retries a lost frame and is then Unknown, so a ping finds out dead members first.
			r := result{route: route{relayed: patient}}
			if g.send(c, &codec.Envelope{Kind: codec.KindPing, From: m.name, To: w.name}, &r); r.failure != nil {
				failure = notDelivered(r.failure.URL, r.failure.Err)
			} else if s, failure = m.streams.open(c.ctx, w.name, topic, 0); failure == nil {
				return s, nil
			}
			if failure.Node = w.name; failure.Outcome != NotDelivered || ctx.Err() != nil || errors.Is(failure, ErrClosed) {
				return nil, failure
			}
			hopeless = hopeless && !r.unreachable && !errors.Is(failure, ErrBusy)
		}
		if hopeless {
			return nil, failure
		}
		if !pause.Sleep(c.ctx) {
			failure.Err = fmt.Errorf("%w: %w", failure.Err, await.Cause(c.ctx))
			return nil, failure
		}
	}
}

// sortByStreams puts the members first with which this node has the fewest streams.
func (x *streams) sortByStreams(members []*member) {
	x.mu.Lock()
	defer x.mu.Unlock()
	open := func(w *member) int {
		if p := x.peers[w.name]; p != nil {
			return p.streams
		}
		return 0
	}
	slices.SortStableFunc(members, func(a, b *member) int { return open(a) - open(b) })
}

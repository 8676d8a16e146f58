package unicast

import (
	"context"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// handOverLocked continues c on the general way, in a goroutine. frame is its reply, or nil. asyncCalls.mu is held.
func (c *Call) handOverLocked(frame []byte) {
	m, u := c.m, &c.m.asyncCalls
	ctx, stop := context.WithDeadline(c.ctx, m.started.Add(c.deadline))
	if c.canceled {
		stop()
	}
	c.stage, c.stop = handedOver, stop
	u.handedOver++
	u.general.Go(func() {
		reply, member, failure := c.resume(ctx, frame)
		stop()
		u.mu.Lock()
		u.removeLocked(c)
		u.mu.Unlock()
		c.complete(reply, member, failure, nil)
	})
}

// resume is the rest of Send or Request, from where c has got to.
func (c *Call) resume(ctx context.Context, frame []byte) (reply []byte, member string, failure *Error) {
	m, env := c.m, c.env
	general := m.newCallState(ctx)
	defer m.releaseCallState(general)
	general.options, general.used = c.generalOptions(), true
	c.waiter.Release()
	if c.queue == nil {
		// The call names a node, and no group.
		reply, failure, class := c.attempt(general, &env, frame)
		if failure != nil {
			reply, failure = m.retryAfter(general, &env, class, failure)
		}
		return reply, "", failure
	}
	general.options.node = &member
	reply, failure = c.resumeJob(general, &env, frame)
	reply, failure = m.groups.report(general, c.group, &env, reply, failure)
	return reply, member, failure
}

// generalOptions returns the options that Send or Request would have had.
func (c *Call) generalOptions() callOptions {
	return callOptions{
		restartWait: c.m.cfg.RestartWait,
		idempotent:  c.options.Idempotent,
		extras:      codec.Extras{Key: c.options.Key},
		ttl:         c.options.TTL,
		hasTTL:      c.options.TTL > 0,
		expires:     c.m.started.Add(c.expires),
	}
}

// attempt returns the result of the message that c has queued, or else sends it. It releases the links.
func (c *Call) attempt(general *callState, env *codec.Envelope, frame []byte) ([]byte, *Error, retryClass) {
	m, l := c.m, c.carrier
	defer c.link.Release()
	if l == nil {
		// The message was never queued.
		return m.exchangeOn(general, c.link, env)
	}
	defer c.leaveCarrier()
	general.retry = retry{addressed: true, instance: l.Endpoint.Instance, first: m.started.Add(c.sent)}
	if frame == nil {
		// The connection has broken, or the wait for the reply was interrupted.
		return m.notAnswered(general.ctx, l, general.retry.first, peer.Cause(c.request.Err()))
	}
	return m.decodeReply(general, l, env, frame)
}

// resumeJob is the rest of dispatch.
func (c *Call) resumeJob(general *callState, env *codec.Envelope, frame []byte) ([]byte, *Error) {
	g, spec := &c.m.groups, &Job{Group: c.group}
	if err := c.queue.Refusal(&c.job); err != nil {
		return nil, waitFailure(err)
	}
	loss := general.options.narrowToMember()
	first := memberCall{afterLoss: loss}
	if c.link == nil {
		// The job has its member, but no link to it.
		g.attempt(general, env, spec, &c.job.Attempt, &first)
	} else {
		var class retryClass
		first.Route, general.note = c.route, replyNote{}
		first.body, first.failure, class = c.attempt(general, env, frame)
		first.learn(general.note, class)
		g.followUp(general, env, &first, class)
		first.blame(env.To)
	}
	return g.tryMembers(general, env, spec, c.queue, &c.job, loss, &first)
}

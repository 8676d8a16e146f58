package unicast

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// queuedJobBytes is how much may be on its way to a member when it is asked for more slots.
const queuedJobBytes = 256 << 10

// groupHost implements jobs.Host.
type groupHost struct{ *groups }

func (g groupHost) Members(group string, names []string) (listed jobs.Membership) {
	if g.dir != nil {
		listed.Changed = g.dir.GroupsChanged() // before the list, or a change in between would be missed
	}
	listed.Members, listed.Err = g.list(group, names)
	// Members that the jobs name themselves leave no doubt about other nodes.
	if len(names) == 0 {
		listed.Overdue = g.m.deps.overdue.Overdue(group)
	}
	return listed
}

func (g groupHost) FetchMembers(ctx context.Context, group string) {
	_, _ = g.awaitList(ctx, group) // Members returns the result
}

// Probe has no clock of its own: a dial gives up, and a silent connection is closed.
func (g groupHost) Probe(member string) jobs.Result {
	m := g.m
	ctx, cancel := context.WithTimeout(m.ctx, jobs.TicketLifetime)
	defer cancel()
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	_, failure := m.exchange(c, &codec.Envelope{Kind: codec.KindPing, From: m.name, To: member})
	if failure == nil || isFinal(failure, member) { // a job will get the same answer, and report it
		return jobs.Result{Verdict: jobs.Answered}
	}
	return jobs.Result{Verdict: jobs.Unreachable, Err: failure.Err}
}

func (g groupHost) CallLine(member string, route jobs.Route, job codec.Job, line codec.Line, terms jobs.Terms) (codec.LineAnswer, jobs.Result) {
	env := codec.Envelope{Kind: codec.KindRequest, From: g.m.name, To: member, Topic: protocol.TopicLine, Extras: codec.Extras{Job: job}}
	r := memberCall{Route: route, noPrefetch: terms.NoPrefetch}
	if g.isSelf(member) {
		// This node stands in its own line, in turn with the other senders.
		var reply codec.Reply
		env.Extras.Job.RTT = r.statedRTT()
		env.Body = line.Append(nil)
		reply.Status, reply.Text, reply.Body = g.serveLine(g.m.ctx, &env, nil)
		r.body, r.failure = outcome(&env, &reply)
	} else {
		g.sendLine(&env, line, terms, &r)
	}

	result := jobs.Result{Route: r.Route, Verdict: jobs.Answered}
	switch {
	case r.failure == nil:
		answer, _ := codec.ParseLineAnswer(r.body) // an unreadable one has no slots, and a release has none
		return answer, result
	case r.unreachable:
		result.Verdict = jobs.Unreachable // its slots are freed with the connection
	default:
		result.Verdict = jobs.Rejected
		result.SlotUnused = r.failure.Outcome == Unknown
	}
	result.Err = r.failure.Err
	return codec.LineAnswer{}, result
}

// sendLine sends env with line as its body.
func (g *groups) sendLine(env *codec.Envelope, line codec.Line, terms jobs.Terms, r *memberCall) {
	m := g.m
	ctx, cancel := context.WithTimeout(m.ctx, jobs.TicketLifetime)
	defer cancel()
	c := m.newCallState(ctx)
	defer m.releaseCallState(c)
	l, failure := g.connect(ctx, env.To)
	if failure != nil {
		r.failure, r.unreachable = failure, classOf(failure, env.To) != final
		return
	}
	defer l.Release()
	if !line.Release && !terms.Small {
		// A job that is queued on a thin link can go to no other member, so the earlier ones leave first.
		l.AwaitBulk(ctx, peer.Jobs, queuedJobBytes)
	}
	if !line.Release {
		r.RTT = 0 // each ticket measures it anew
	}
	if line.MayShare {
		// An earlier release does not know shared tickets.
		level, _ := l.Protocol(ctx) // after an error the request fails too
		line.MayShare = level >= protocol.LevelLinks
	}
	env.Body = line.Append(nil)
	g.exchangeOn(c, l, env, r)
}

// serveLine answers a request to protocol.TopicLine. ctx ends with the sender's connection.
func (g *groups) serveLine(ctx context.Context, env *codec.Envelope, in *sp.Inbound) (codec.Status, string, []byte) {
	m, j := g.m, &env.Extras.Job
	if !m.isReceiver(env) {
		return codec.StatusWrongNode, "it is " + m.name, nil
	}
	line, err := codec.ParseLine(env.Body)
	if err != nil {
		return codec.StatusMalformed, err.Error(), nil
	}
	topic := j.Topic
	if protocol.IsReserved(line.Reserved) {
		topic = line.Reserved
	}
	id := jobs.TicketID{From: env.From, Number: j.Ticket}
	slots, serving := g.slotsFor(j, topic), g.servingFor(env.From, topic)
	switch {
	case line.Release:
		// A node that is stopping, or has left the group, still frees its slots.
		if slots != nil {
			slots.Release(id, int(line.Slots))
		}
		return codec.StatusOK, "", nil
	case serving.Err() != nil:
		return codec.StatusClosing, "", nil
	case !g.serves(j, topic):
		return codec.StatusBusy, notAMember(j.Group), nil
	case slots == nil || !g.mayReserve(in, &line, j.Topic):
		// Nothing is reserved. Without a limit the jobs need nothing, and forbidden ones get the reason themselves.
		return codec.StatusOK, "", codec.LineAnswer{Slots: line.Slots}.Append(nil)
	case !g.tickets.add(env.From):
		return codec.StatusBusy, "this sender is waiting on too many topics", nil
	}
	defer g.tickets.remove(env.From)

	t := &jobs.Ticket{TicketID: id, Group: j.Group, Want: int(line.Slots), RTT: j.RTT, Sender: ctx, MayShare: line.MayShare, Prompt: line.Reserved == ""}
	answer := codec.LineAnswer{Shared: slots.Enqueue(t)}
	if answer.Shared == 0 {
		if len(t.Granted()) == 0 {
			// The ticket must wait, and the jobs that would free a slot may be behind it on the connection.
			detach(in)
		}
		answer.Slots = uint8(g.awaitGrant(ctx, slots, t, j, topic))
	}
	return codec.StatusOK, "", answer.Append(nil)
}

// awaitGrant returns the number of slots that t gets. With none, its sender asks again or turns to another member.
func (g *groups) awaitGrant(ctx context.Context, slots *jobs.Slots, t *jobs.Ticket, j *codec.Job, topic string) int {
	recheck := time.NewTicker(recheckSlots)
	defer recheck.Stop()
	serving := g.servingFor(t.From, topic)
	for {
		select {
		case n := <-t.Granted():
			return n
		case <-recheck.C:
			// If the Limiter has replaced the slots, the sender must ask again for the new ones.
			if g.slotsFor(j, topic) == slots {
				continue
			}
		case <-ctx.Done():
			// The sender's connection has ended.
		case <-serving.Done():
			// This node is stopping.
		}
		return slots.Withdraw(t)
	}
}

// mayReserve reports whether the policy could allow the jobs that a sender wants slots for.
func (g *groups) mayReserve(in *sp.Inbound, line *codec.Line, topic string) bool {
	kinds := []string{line.Kind.String()}
	if line.Reserved != "" {
		kinds = []string{"outbox", "publish"}
	}
	return in == nil || slices.ContainsFunc(kinds, func(kind string) bool { return g.m.allows(in.Peer, kind, topic) })
}

// ticketCount bounds the tickets that each sender has at this member.
type ticketCount struct {
	perSender int

	mu       sync.Mutex
	bySender map[string]int
}

// add reports whether sender may have one more ticket. Then remove must follow.
func (c *ticketCount) add(sender string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bySender[sender] >= c.perSender {
		return false
	}
	if c.bySender == nil {
		c.bySender = make(map[string]int)
	}
	c.bySender[sender]++
	return true
}

func (c *ticketCount) remove(sender string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bySender[sender]--
	if c.bySender[sender] == 0 {
		delete(c.bySender, sender)
	}
}

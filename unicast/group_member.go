package unicast

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// lineTopic is where senders wait for slots and release them; see codec.Line.
const lineTopic = "$line"

// recheckSlots is how often a ticket in line checks that the Limiter still has the same Slots for it.
const recheckSlots = 250 * time.Millisecond

func isJob(env *codec.Envelope) bool { return env.Extras.Job.Group != "" }

// runningJob is what the context of a handler knows about its group.
type runningJob struct {
	group string
	slots *Slots // of which it holds one
}

type jobKey struct{}

// Value implements context.Context.
func (e *execution) Value(key any) any {
	if key == (jobKey{}) {
		return e.job
	}
	return e.Lazy.Value(key)
}

func jobOf(ctx context.Context) runningJob {
	if j, _ := ctx.Value(jobKey{}).(*runningJob); j != nil {
		return *j
	}
	return runningJob{}
}

// GroupOf returns the group that a handler's message was sent to, or "". It is for Parley's own packages.
func GroupOf(ctx context.Context) string { return jobOf(ctx).group }

// Slots returns the Handler's slots for a message on topic to group, or nil. It is for Parley's own packages.
func (m *Messenger) Slots(group, topic string) *Slots {
	for h := m.handler; ; {
		if l, ok := h.(Limiter); ok {
			if s := l.Slots(group, topic); s != nil {
				return s
			}
		}
		switch x := h.(type) {
		case *Mux:
			h = x.handlers.find(topic)
		case wrapper:
			h = x.Unwrap()
		default:
			return nil
		}
	}
}

// ReserveSlots makes the jobs to a reserved topic use the slots of l in place of the Handler's.
// A nil l undoes that. It is for Parley's own packages.
func (m *Messenger) ReserveSlots(topic string, l Limiter) {
	if l == nil {
		m.groups.limiters.Delete(topic)
	} else {
		m.groups.limiters.Store(topic, l)
	}
}

// slotsFor returns the slots of a job whose envelope has that topic.
func (g *groups) slotsFor(j *codec.Job, topic string) *Slots {
	if !reservedTopic(topic) {
		return g.m.Slots(j.Group, topic)
	}
	if l, ok := g.limiters.Load(topic); ok {
		return l.(Limiter).Slots(j.Group, j.Topic)
	}
	return g.m.Slots(j.Group, j.Topic)
}

// serves reports whether this node is a member for a job whose envelope has that topic.
func (g *groups) serves(j *codec.Job, topic string) bool {
	return j.Unlisted && reservedTopic(topic) || g.dir != nil && g.dir.InGroup(j.Group)
}

func notAMember(group string) string { return "it is not a member of " + group }

// room returns codec.Reply.Room for the answer to env.
func (g *groups) room(env *codec.Envelope) uint16 {
	j := &env.Extras.Job
	if j.Group == "" || env.Topic == lineTopic {
		return 0
	}
	return uint16(1 + g.slotsFor(j, env.Topic).room(boundRTT(j.RTT)))
}

// handle runs the handler for a group's message if a slot is free, and rejects the message otherwise.
func (g *groups) handle(e *execution, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	m, j := g.m, &env.Extras.Job
	count := g.countersOf(j)
	count.active.Add(1) // before the membership is checked, or DrainGroup could miss the job
	defer count.active.Add(-1)
	if !g.serves(j, env.Topic) {
		return m.countResult(env, codec.StatusBusy), notAMember(j.Group), nil
	}
	job := &runningJob{j.Group, g.slotsFor(j, env.Topic)}
	background := env.Kind == codec.KindPush || env.Extras.Accept
	if background {
		h, s, text := m.checkTopic(env, in)
		if s != codec.StatusOK {
			return m.countResult(env, s), text, nil
		}
		if _, queues := h.(*Inbox); queues {
			background = false
		} else if job.slots == nil {
			job.slots = g.background
		}
	}
	var begun time.Time
	if job.slots != nil {
		var ok bool
		if begun, ok = job.slots.begin(ticketID{env.From, j.Ticket}, boundRTT(j.RTT), func() { detach(in) }); !ok {
			count.rejected.Add(1)
			return m.countResult(env, codec.StatusBusy), "", nil
		}
	}
	if background {
		return g.runInBackground(job, begun, count, newPending(env, in, m.enterHandler(in))), "", nil
	}
	e.job = job
	return g.run(e, job, begun, count, env, in)
}

// run calls the handler, counts the result and frees the slot.
func (g *groups) run(ctx context.Context, job *runningJob, begun time.Time, count *groupCounters, env *codec.Envelope, in *sp.Inbound) (s codec.Status, text string, body []byte) {
	s = codec.StatusHandlerPanic // if the handler ends its goroutine
	count.running.Add(1)
	defer func() {
		count.running.Add(-1)
		var took time.Duration // a quick failure says nothing about the next job
		switch s {
		case codec.StatusOK:
			count.handled.Add(1)
			took = max(time.Since(begun), time.Microsecond)
		case codec.StatusBusy, codec.StatusNoHandler, codec.StatusClosing, codec.StatusForbidden:
			count.rejected.Add(1)
		default:
			count.failed.Add(1)
		}
		if job.slots != nil {
			job.slots.finish(took)
		}
	}()
	return g.m.handle(ctx, env, in)
}

// runInBackground is run for a message whose sender does not wait for the handler.
func (g *groups) runInBackground(job *runningJob, begun time.Time, count *groupCounters, p pending) codec.Status {
	m := g.m
	if p.gate != nil {
		count.active.Add(1)
		leave := func() {
			count.active.Add(-1)
			p.gate.Leave()
		}
		if m.crew.Start(func() {
			defer leave()
			s, text, _ := g.run(context.WithValue(m.ctx, jobKey{}, job), job, begun, count, &p.env, p.in)
			m.reportPending(&p.env, s, text)
		}) {
			return codec.StatusOK
		}
		leave()
	}
	job.slots.finish(0)
	return m.countResult(&p.env, codec.StatusClosing)
}

// serveLine answers a request to lineTopic. ctx ends with the sender's connection.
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
	if reservedTopic(line.Reserved) {
		topic = line.Reserved
	}
	id, slots := ticketID{env.From, j.Ticket}, g.slotsFor(j, topic)
	switch {
	case line.Release:
		if slots != nil {
			slots.release(id, int(line.Slots))
		}
		return codec.StatusOK, "", nil
	case g.serving.Err() != nil:
		return codec.StatusClosing, "", nil
	case !g.serves(j, topic):
		return codec.StatusBusy, notAMember(j.Group), nil
	case slots == nil || !g.mayReserve(in, &line, j.Topic): // then the job itself gets the reason
		return codec.StatusOK, "", []byte{line.Slots}
	case !g.linesIn.take(env.From):
		return codec.StatusBusy, "this sender waits for too many topics", nil
	}
	defer g.linesIn.put(env.From)
	t := &ticket{id, int(line.Slots), boundRTT(j.RTT), ctx, make(chan int, 1)}
	if in != nil {
		if _, relayed := in.Remote.(passedOn); relayed {
			t.sender = m.ctx // ctx ends with this answer
		}
	}
	if slots.enqueue(t); len(t.granted) == 0 {
		detach(in)
	}
	recheck := time.NewTicker(recheckSlots)
	defer recheck.Stop()
	for {
		select {
		case n := <-t.granted:
			return codec.StatusOK, "", []byte{byte(n)}
		case <-recheck.C:
			if g.slotsFor(j, topic) == slots {
				continue
			}
		case <-ctx.Done():
		case <-g.serving.Done():
		}
		return codec.StatusOK, "", []byte{byte(slots.withdraw(t))}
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

// detach lets the connection be read on while the present request takes its time.
func detach(in *sp.Inbound) {
	if in != nil {
		in.Detach()
	}
}

// DrainGroup waits until no handler runs for a message to group, such as "@workers".
// Call it after the node has left the group, and not from such a handler.
func (m *Messenger) DrainGroup(ctx context.Context, group string) error {
	count := m.groups.countersOf(&codec.Job{Group: group})
	for pause := minRest; count.active.Load() > 0; pause = min(2*pause, maxRest) {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return fmt.Errorf("unicast: drain %s: %d handlers still run: %w", group, count.active.Load(), await.Cause(ctx))
		}
	}
	return nil
}

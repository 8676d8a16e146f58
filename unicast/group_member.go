package unicast

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// recheckSlots is how often a waiting job or slot reservation checks whether the Limiter has replaced its Slots.
const recheckSlots = 250 * time.Millisecond

func isJob(env *wirefmt.Envelope) bool { return env.Extras.Job.Group != "" }

// runningJob is a job that this member has admitted. It is also the context value that describes it to its handler.
type runningJob struct {
	group     string
	roundTrip time.Duration // measured by the sender
	heldSlot
}

type jobKey struct{}

func (e *execution) Value(key any) any {
	switch {
	case key == (wiring.SentKey{}):
		return e.sent
	case key == (jobKey{}):
		return e.job
	case key == (wiring.JobOriginKey{}) && e.job != nil:
		return wiring.JobOrigin{Group: e.job.group, RoundTrip: e.job.roundTrip}
	case key == (wiring.JobOriginKey{}):
		return wiring.JobOrigin{} // hides the origin of a job whose handler has made this call
	}
	return e.callContext.Value(key)
}

// jobOf returns the job whose handler has the context ctx, or an empty one.
func jobOf(ctx context.Context) *runningJob {
	if j, _ := ctx.Value(jobKey{}).(*runningJob); j != nil {
		return j
	}
	return new(runningJob)
}

// slotsFor returns the slots that limit job j, or nil if there is no limit. topic is the topic of its envelope.
func (g *groups) slotsFor(j *wirefmt.Job, topic string) *jobs.Slots {
	if !protocol.IsReserved(topic) {
		return g.m.handlerSlots(j.Group, topic).unwrap()
	}
	if l, ok := g.limiters.Load(topic); ok {
		return l.(reservedSlots).Slots(j.Group, j.Topic).unwrap()
	}
	return g.m.handlerSlots(j.Group, j.Topic).unwrap()
}

// serves reports whether this node currently accepts job j as a member of its group. topic is the topic of its
// envelope.
func (g *groups) serves(j *wirefmt.Job, topic string) bool {
	return j.Unlisted && protocol.IsReserved(topic) || g.dir.InGroup(j.Group)
}

// servingFor returns a context that is canceled when jobs from the given sender on topic must stop waiting for slots.
// Normally that is when Shutdown starts. Messages that this node published itself may wait until the Messenger closes,
// because they would otherwise be lost.
func (g *groups) servingFor(from, topic string) context.Context {
	if from == g.m.name && topic == protocol.TopicPubsub {
		return g.m.ctx
	}
	return g.serving
}

func notAMember(group string) string { return "it is not a member of " + group }

func (g *groups) remainingCapacity(env *wirefmt.Envelope) uint16 {
	j := &env.Extras.Job
	if j.Group == "" || env.Topic == protocol.TopicLine {
		// 0 means "not reported", so a real capacity is sent as capacity+1.
		return 0
	}
	return uint16(1 + g.slotsFor(j, env.Topic).Capacity(j.RTT))
}

// admit gives a job its slot, and records that in e. It returns false and the answer if it rejects the job, or has
// started it in the background.
func (g *groups) admit(e *execution, env *wirefmt.Envelope, in *sp.Inbound) (_ once.Answer, ok bool) {
	m, j := g.m, &env.Extras.Job
	job := &runningJob{group: j.Group, roundTrip: jobs.BoundRTT(j.RTT)}
	job.count = g.countersOf(j)
	job.count.active.Add(1) // must precede the membership check, or DrainGroup could miss the job
	defer job.count.active.Add(-1)
	if !g.serves(j, env.Topic) {
		// The sender's member list is out of date. It tries another member.
		return m.reject(env, wirefmt.StatusBusy, notAMember(j.Group)), false
	}
	job.slots = g.slotsFor(j, env.Topic)
	background := env.Kind == codec.KindPush || env.Extras.Accept
	if background {
		// The reply is sent before the handler runs, so check now that the topic has a handler.
		h, s, text := m.checkTopic(env, in)
		if s != wirefmt.StatusOK {
			return m.reject(env, s, text), false
		}
		if _, queues := h.(*Inbox); queues {
			// An Inbox never blocks, so it needs no goroutine.
			background = false
		} else if job.slots == nil {
			// No caller waits for these handlers, so nothing else would bound their number.
			job.slots = g.background.unwrap()
		}
	}
	if job.slots != nil {
		if s, text := g.takeSlot(e, job.slots, env, in); s != wirefmt.StatusOK {
			job.count.rejected.Add(1)
			return m.reject(env, s, text), false
		}
		job.begun = time.Now()
	}
	if background {
		return once.Answer{Status: g.runInBackground(job, newBacklogItem(env, in, m.enterHandler(in)))}, false
	}
	job.begin()
	e.job = job
	return once.Answer{}, true
}

// handlerContext returns the context for the handler of env.
func (e *execution) handlerContext(env *wirefmt.Envelope) context.Context {
	if env.Extras.Job.Place > 0 && protocol.IsReserved(env.Topic) {
		// The handler of an outbox job can free its slot early, before its result is written to disk.
		return wiring.WithJobSlot(e, &e.job.heldSlot)
	}
	return e
}

func (job *runningJob) begin() {
	job.count.active.Add(1)
	job.count.running.Add(1)
}

// finish counts the result of a job that has begun, and frees its slot.
func (job *runningJob) finish(env *wirefmt.Envelope, a once.Answer) {
	var took time.Duration
	if job.slots != nil {
		took = time.Since(job.begun)
	}
	job.release(job.count.record(handlerStatus(env, a.Status, a.Body), took))
	job.count.active.Add(-1)
}

func (g *groups) takeSlot(e *execution, slots *jobs.Slots, env *wirefmt.Envelope, in *sp.Inbound) (wirefmt.Status, string) {
	j := &env.Extras.Job
	if isTooLate(slots, env) {
		slots.Release(jobs.TicketID{From: env.From, Number: j.Ticket}, 1)
		err := limitError(slots, overload.ErrShed)
		g.m.noteIfShed(j.Group, env.Topic, err)
		return wirefmt.StatusBusy, err.Error()
	}
	a, admitted := slots.Admit(jobs.TicketID{From: env.From, Number: j.Ticket}, j.Place, j.RTT)
	if !admitted {
		return wirefmt.StatusBusy, ""
	}
	if a.Granted == nil {
		return wirefmt.StatusOK, ""
	}
	detachWithBody(env, in)
	return g.awaitSlot(e, slots, a, env)
}

// awaitSlot waits for the slot of a prefetched job, which was admitted before a slot was free. It rejects the job as
// soon as the job cannot start, so that the sender can try another member or report NotDelivered.
func (g *groups) awaitSlot(e *execution, slots *jobs.Slots, a jobs.Admission, env *wirefmt.Envelope) (wirefmt.Status, string) {
	arrived := time.Now()
	left := e.Until.Sub(arrived)
	if isSheddable(env) {
		// Leave time for the handler to finish. A job that waits longer returns to its sender, which decides whether to
		// shed it.
		left -= slots.Usual(env.Topic)
	}
	until := arrived.Add(waitLimit(env, a, left))
	check := time.NewTimer(min(until.Sub(arrived), recheckSlots))
	defer check.Stop()
	for {
		select {
		case <-a.Granted:
		case <-check.C:
		case <-g.servingFor(env.From, env.Topic).Done():
		}
		s, text := g.mayStillBegin(e, env, arrived)
		select {
		case <-a.Granted:
			if s != wirefmt.StatusOK {
				slots.Finish(0)
			} else if env.Extras.TTL > 0 {
				env.Extras.TTL = max(env.Extras.TTL-time.Since(arrived), 1)
			}
			return s, text
		default:
		}
		if s == wirefmt.StatusOK && (time.Until(until) <= 0 || g.slotsReplaced(slots, env)) {
			// Return the job to its sender, because another member may start it sooner.
			s = wirefmt.StatusBusy
		}
		// GiveUp fails if the job has just been granted a slot. The next iteration handles that case.
		if s != wirefmt.StatusOK && slots.GiveUp(a) {
			return s, text
		}
		check.Reset(min(time.Until(until), recheckSlots))
	}
}

// waitLimit returns how long a prefetched job may wait for its slot. left is the time available before the caller's
// deadline.
func waitLimit(env *wirefmt.Envelope, a jobs.Admission, left time.Duration) time.Duration {
	rtt := jobs.BoundRTT(env.Extras.Job.RTT)
	limit := left - 2*rtt // leave time for a rejection to reach the caller, or the outcome would be Unknown
	if env.Extras.TTL > 0 {
		limit = min(limit, env.Extras.TTL)
	}
	if a.Late && len(env.Body) > jobs.LargeJob {
		return limit // resending a large job to another member would take as long as its first transfer
	}
	if env.Extras.Job.Place > 0 {
		// Rejecting an outbox job costs its sender extra disk commits, so such a job waits longer.
		return min(limit, max(jobs.PrefetchTimeout(rtt), jobs.MinStoredPrefetchTimeout))
	}
	return min(limit, jobs.PrefetchTimeout(rtt))
}

func (g *groups) mayStillBegin(e *execution, env *wirefmt.Envelope, arrived time.Time) (wirefmt.Status, string) {
	switch j := &env.Extras.Job; {
	case g.servingFor(env.From, env.Topic).Err() != nil:
		return wirefmt.StatusClosing, ""
	case !g.serves(j, env.Topic):
		return wirefmt.StatusBusy, notAMember(j.Group)
	case env.Extras.TTL > 0 && time.Since(arrived) >= env.Extras.TTL:
		return wirefmt.StatusBusy, wiretext.Expired
	case e.Err() != nil:
		return wirefmt.StatusBusy, "not started before the deadline"
	}
	return wirefmt.StatusOK, ""
}

func (g *groups) slotsReplaced(slots *jobs.Slots, env *wirefmt.Envelope) bool {
	return slots != g.background.unwrap() && slots != g.slotsFor(&env.Extras.Job, env.Topic)
}

func (g *groups) runInBackground(job *runningJob, item backlogItem) wirefmt.Status {
	m := g.m
	job.begin()
	// item.gate is nil if Shutdown started after the job was admitted.
	if item.gate != nil {
		if m.tasks.Start(func() {
			a := once.Answer{Status: wirefmt.StatusHandlerPanic} // counted if the handler calls runtime.Goexit
			defer item.gate.Leave()
			defer func() { job.finish(&item.env, a) }()
			a.Status, a.Text, a.Body = m.handle(context.WithValue(m.ctx, jobKey{}, job), &item.env, item.in)
			m.reportUnawaited(&item.env, a.Status, a.Text)
		}) {
			return wirefmt.StatusOK
		}
		item.gate.Leave()
	}
	job.finish(&item.env, once.Answer{Status: wirefmt.StatusClosing})
	return m.countResult(&item.env, wirefmt.StatusClosing)
}

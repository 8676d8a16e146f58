package unicast

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

// noDeadline is the timeout used when the context of Claim.Send has no deadline. An envelope must always carry a
// timeout.
const noDeadline = 40 * 24 * time.Hour

// FeedConfig configures a [Feed].
//
// Deprecated:
// Internal to Parley. Use [Messenger.Send] with a group, or package outbox for a backlog.
type FeedConfig struct {
	Group, Topic, Reserved string // see [Job]; the caller must validate them

	// Members, if not empty, lists the nodes to use instead of the group's members in the Directory. The nodes
	// do not need to have entered Group.
	Members []string

	// Class, if set, allows the Feed to carry jobs whose topic differs from Topic. On each member, the topics of all
	// these jobs must share one set of slots. Feeds with the same Class must have the same Members.
	Class string

	// Avoid lists members that receive a job only if no other member can, or if all others have been busy for
	// 30 s.
	Avoid []string

	// Stored indicates that the caller persists each delivery attempt. A job is then pulled only after a
	// member has reserved a slot for it. The job is not resent after a broken connection; the caller must ask
	// the member for the result instead.
	Stored bool

	// NotAhead disables prefetching for a Stored feed, so that members reserve only slots that are already
	// free. Jobs then wait on the sender instead of on a member that might crash. The cost is that a slot is
	// idle for one round trip after each job.
	NotAhead bool

	// Pull is called once for each offered job, when a member has been chosen for it. Calls run concurrently
	// on the Feed's goroutines.
	//
	// Pull should send the oldest job in the backlog with [Claim.Send] and then return promptly, because the
	// next job may be waiting for the goroutine. If Pull returns without sending a job, the member's slot is
	// released.
	Pull func(*Claim)
}

// Feed distributes a backlog of jobs, which the caller stores, to the members of a group as they become free.
// A waiting job does not use a goroutine or a call. Up to 1,024 jobs per Feed can be in flight.
//
// Its methods never block and are safe for concurrent use. They may be called while holding a lock that
// FeedConfig.Pull acquires.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Send] with a group, or package outbox for a backlog.
type Feed struct {
	m    *Messenger
	cfg  FeedConfig
	feed *jobs.Feed
}

// Feed returns an empty [Feed]. The caller must close it.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Send] with a group, or package outbox for a backlog.
func (m *Messenger) Feed(cfg FeedConfig) *Feed {
	spec := Job{Group: cfg.Group, Topic: cfg.Topic, Reserved: cfg.Reserved, Members: cfg.Members}
	key := spec.key()
	key.Class, key.Stored, key.NoPrefetch = cfg.Class, cfg.Stored, cfg.NotAhead
	q := m.groups.sender.Queue(key)
	if key.Unlisted {
		q.SetMembers(cfg.Members, 0)
	}
	f := &Feed{m: m, cfg: cfg}
	f.feed = q.Feed(jobs.Job{Costly: cfg.Stored, Avoid: cfg.Avoid}, f.pull)
	return f
}

// Offer adds n jobs of about size bytes each to the number of waiting jobs. A negative n withdraws jobs,
// except those for which Pull is already being called. Offer returns the amount by which the number actually
// changed.
func (f *Feed) Offer(n, size int) int { return f.feed.Offer(n, size) }

// Why returns the reason why the offered jobs are still waiting. The error matches [ErrBusy] if a member could
// handle them but has no free slot.
func (f *Feed) Why() error { return f.feed.Why() }

// Close withdraws all jobs. It does not wait for running calls to Pull, and calls that were about to start may
// still start after Close returns.
func (f *Feed) Close() { f.feed.Close() }

func (f *Feed) pull(a jobs.Attempt) {
	claim := &Claim{feed: f, attempt: a}
	f.cfg.Pull(claim)
	claim.finish(&jobs.Result{Verdict: jobs.Unsent, SlotUnused: true})
}

// Claim allows FeedConfig.Pull to send one job to one member. It is valid until Pull returns.
//
// Deprecated:
// Internal to Parley. Use [Messenger.Send] with a group, or package outbox for a backlog.
type Claim struct {
	feed     *Feed
	attempt  jobs.Attempt
	bound    bool
	position uint8 // the job's position in the start order; see codec.Job.Place
	spec     Job
	finished bool
	final    bool
}

// Member returns the name of the chosen member. The first call also fixes the job's position: the member
// starts the jobs of a Stored feed in the order in which Member was first called on their claims.
func (c *Claim) Member() string {
	c.bind()
	return c.attempt.Member()
}

func (c *Claim) bind() {
	if !c.bound {
		c.bound = true
		c.feed.feed.Bind(&c.attempt)
	}
}

// Protocol returns the member's protocol level, or 0 if the level cannot be determined before ctx is done.
func (c *Claim) Protocol(ctx context.Context) int {
	m := c.feed.m
	if m.groups.isSelf(c.Member()) {
		return protocol.LevelCurrent
	}
	level, _ := m.pool.Protocol(ctx, c.Member())
	return level
}

// Send sends the job to the member and waits for the reply. It may be called only once, and does not fail over
// to another member.
//
// Config.Timeout does not apply: Send keeps waiting until ctx is done or the member stops. If handlerTime is
// positive, it is the timeout for the member's handler. That timeout is extended by the time that the job may
// have to wait on the member for its slot.
func (c *Claim) Send(ctx context.Context, topic string, body []byte, handlerTime time.Duration) ([]byte, *Error) {
	m, cfg := c.feed.m, &c.feed.cfg
	c.bind()
	if cfg.Stored && !cfg.NotAhead && c.Protocol(ctx) >= protocol.LevelJobPrefetch {
		// Prefetched jobs can overtake each other in transit, so the member needs their positions to restore the
		// order.
		c.position = c.attempt.Position()
	}
	if handlerTime > 0 {
		handlerTime += jobs.PrefetchTimeout(cmp.Or(c.attempt.RTT, m.RoundTrip(c.Member())))
	}
	c.spec = Job{Group: cfg.Group, Topic: topic, Members: cfg.Members, Timeout: handlerTime}
	claimed := option(func(o *callOptions) { o.job, o.claim = &c.spec, c })
	reply, err := m.callAnyTopic(ctx, codec.KindRequest, cfg.Group, cfg.Reserved, body, nil, m.cfg.maxReserved(), 0, []CallOption{claimed})
	failure, _ := errors.AsType[*Error](err)
	return reply, failure
}

// Final reports whether a failure of Send is permanent, meaning that this member would reject the same job
// again.
func (c *Claim) Final() bool { return c.final }

func (c *Claim) send(call *callState, env *codec.Envelope) ([]byte, *Error) {
	if call.limit != nil { // Send's context has no deadline
		call.limit.Until = call.limit.Until.Add(noDeadline)
	}
	r := memberCall{position: c.position}
	if c.feed.cfg.Stored {
		r.resend = resendNever
	}
	var recording time.Duration
	if c.position > 0 {
		recording = c.attempt.Age()
	}
	c.feed.m.groups.attempt(call, env, &c.spec, &c.attempt, &r)
	result := r.result(&c.attempt)
	result.Recording = recording
	c.finish(&result)
	// If the attempt only revealed that the member runs an older release, the failure is not final. That member may
	// still accept the job as an ordinary message.
	if r.failure != nil && r.failure.Outcome == NotDelivered && r.Legacy == c.attempt.Legacy {
		c.final = isFinal(r.failure, env.To)
	}
	return r.body, r.failure
}

func (c *Claim) finish(r *jobs.Result) {
	if !c.finished {
		c.finished = true
		c.bind()
		c.feed.feed.Finish(&c.attempt, r)
	}
}

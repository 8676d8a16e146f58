package pubsub

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// maxDispatchers is how many queued messages of a group are offered to its members or run there at once.
const maxDispatchers = 128

// noDeadline is the deadline of a queued message. A call without one would get the mailbox's default.
const noDeadline = 40 * 24 * time.Hour

// presentTime is how long a job must have waited in a member's line for that member to count as present.
const presentTime = 5 * time.Second

// groupQueue is the messages for one group.
type groupQueue struct {
	waiting     []*job
	active      map[*job]bool // those of dispatchers, and Acked ones
	bytes       int
	dispatchers int
	untold      int // dropped, and not yet reported to a member

	// untoldTopic is that of the latest drop, unless a notice has been queued for it.
	untoldTopic string

	// away says since when the jobs of a topic have found no member.
	away map[string]time.Time
}

// miss counts a dropped message.
func (q *groupQueue) miss(topic string) {
	q.untold++
	q.untoldTopic = topic
}

// job is a group's copy of a message.
type job struct {
	x            *publisher
	number       uint64
	group, topic string
	call         []byte
	notice       bool // it has no message, and only reports the dropped ones
}

func (j *job) cost() int { return 128 + len(j.call) }

func (x *publisher) newJob(group string, h *codec.TopicHead, body []byte) *job {
	call := make([]byte, codec.TopicCallSize, codec.TopicCallSize+h.Size()+len(body))
	return &job{x: x, number: x.nextNumber(), group: group, topic: h.Topic, call: codec.AppendTopicBody(h.Append(call, 1), body)}
}

func (x *publisher) groupQueue(group string) *groupQueue {
	if x.groups[group] == nil {
		x.groups[group] = &groupQueue{active: make(map[*job]bool), away: make(map[string]time.Time)}
	}
	return x.groups[group]
}

// holds reports whether a job up to that number is unfinished.
func (q *groupQueue) holds(number uint64) bool {
	for j := range q.active {
		if j.number <= number {
			return true
		}
	}
	return len(q.waiting) > 0 && q.waiting[0].number <= number
}

// queueJob reports whether there was room for j.
func (x *publisher) queueJob(j *job) bool {
	q := x.groupQueue(j.group)
	if q.bytes > 0 && q.bytes+j.cost() > x.cfg.QueueBytes {
		q.miss(j.topic)
		x.dropped(j.group, 1, ErrLagged)
		return false
	}
	q.waiting, q.bytes = append(q.waiting, j), q.bytes+j.cost()
	if q.dispatchers < maxDispatchers && x.spawn(func() { x.dispatchWaiting(j.group, q) }) {
		q.dispatchers++
	}
	return true
}

// dispatchWaiting runs until no job of q waits. It locks x.mu.
func (x *publisher) dispatchWaiting(group string, q *groupQueue) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for len(q.waiting) > 0 {
		j := q.waiting[0]
		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
		err := x.dispatchQueued(q, j)
		q.bytes -= j.cost()
		if err != nil && err.Outcome != unicast.Handled && !j.notice {
			q.miss(j.topic)
			x.dropped(j.group, 1, err)
		}
	}
	q.dispatchers--
	if q.dispatchers == 0 {
		clear(q.away)
		x.queueNotice(group, q)
	}
}

// dispatchQueued is dispatch, and waits up to Config.GroupWait for a group that has lost its members.
func (x *publisher) dispatchQueued(q *groupQueue, j *job) *unicast.Error {
	ctx, cancel := context.WithTimeout(x.ctx, noDeadline)
	defer cancel()
	for failures := 0; ; failures++ {
		begun := time.Now()
		_, err := x.dispatch(ctx, q, j, x.memberTimeout())
		if !mayReturn(err) || time.Since(begun) > presentTime || len(q.away) > maxRoutes {
			delete(q.away, j.topic) // it had a member
		}
		if !mayReturn(err) || j.notice || ctx.Err() != nil {
			return err
		}
		if q.away[j.topic].IsZero() {
			q.away[j.topic] = time.Now()
		}
		left := x.cfg.GroupWait - time.Since(q.away[j.topic])
		if left <= 0 {
			return err
		}
		q.active[j] = true // for Flush
		x.mu.Unlock()
		wait(ctx, nil, min(left, backoff(failures)))
		x.mu.Lock()
	}
}

// mayReturn reports whether a job has failed only because no member is there.
func mayReturn(err *unicast.Error) bool {
	return err != nil && err.Outcome == unicast.NotDelivered && !errors.Is(err, unicast.ErrClosed) &&
		!errors.Is(err, unicast.ErrForbidden) && !errors.Is(err, unicast.ErrNotUnderstood) && !errors.As(err, new(*codec.LimitError))
}

// queueNotice tells a member of the dropped messages, if no other message is there to do that.
func (x *publisher) queueNotice(group string, q *groupQueue) {
	if q.untold == 0 || q.untoldTopic == "" || q.dispatchers > 0 {
		return
	}
	h := codec.TopicHead{Kind: codec.TopicGap, Topic: q.untoldTopic}
	j := &job{x: x, number: x.nextNumber(), group: group, topic: h.Topic, call: h.Append(make([]byte, codec.TopicCallSize), 1), notice: true}
	if x.specOf(j).Members != nil {
		q.untoldTopic = ""
		x.queueJob(j)
	}
}

// memberTimeout returns the deadline that this publisher sets for a member's handler, or 0. It is a little
// later than Config.GroupTimeout, so that a member with the same setting names that in its error.
func (x *publisher) memberTimeout() time.Duration {
	if x.cfg.GroupTimeout <= 0 {
		return 0
	}
	return x.cfg.GroupTimeout + x.cfg.GroupTimeout/100
}

// await dispatches an Acked job. It locks x.mu.
func (j *job) await(ctx context.Context) (string, error) {
	j.x.mu.Lock()
	defer j.x.mu.Unlock()
	member, err := j.x.dispatch(ctx, j.x.groupQueue(j.group), j, 0)
	if err != nil {
		return "", err
	}
	return member + j.group, nil
}

// dispatch has a free member handle j. It releases x.mu meanwhile.
func (x *publisher) dispatch(ctx context.Context, q *groupQueue, j *job, limit time.Duration) (member string, failed *unicast.Error) {
	q.active[j] = true
	defer x.progress.Ring()
	defer delete(q.active, j)
	failed = &unicast.Error{Op: "publish", Node: j.group, Group: j.group, Err: ErrNoSubscribers}
	for tried := []string(nil); ; {
		spec := x.specOf(j)
		if spec.Members == nil || slices.Equal(spec.Members, tried) {
			return "", failed
		}
		tried, spec.Timeout = spec.Members, limit
		missed := min(q.untold, codec.MaxTopicCount)
		q.untold -= missed
		codec.TopicCall{Op: codec.TopicJob, From: x.node.Instance(), Number: uint64(missed)}.Append(j.call[:0])
		x.mu.Unlock()
		_, member, err := x.mail.Dispatch(ctx, spec)
		x.mu.Lock()
		if failed, _ = errors.AsType[*unicast.Error](err); failed != nil {
			failed.Op = "publish"
		}
		if j.notice {
			if failed != nil { // as at a release without notices; the next message reports them
				q.untold += missed
			}
			return member, nil
		}
		if failed == nil || failed.Outcome == unicast.Handled {
			x.stats.Sent++
			return member, failed
		}
		q.untold += missed
		if failed.Outcome == unicast.Unknown {
			return member, failed
		}
	}
}

// specOf returns j with the present members of its group.
func (x *publisher) specOf(j *job) unicast.Job {
	spec := unicast.Job{Group: j.group, Topic: j.topic, Reserved: reservedTopic, Body: j.call, Revision: x.revision}
	for _, g := range x.route(j.topic).groups {
		if g.name == j.group {
			spec.Members = g.members
		}
	}
	return spec
}

// updateGroups offers the jobs that wait for a free member to new members, and forgets idle groups.
func (x *publisher) updateGroups() {
	for name, q := range x.groups {
		for j := range q.active {
			if spec := x.specOf(j); spec.Members != nil {
				x.mail.UpdateMembers(spec)
			}
		}
		x.queueNotice(name, q)
		if len(q.active)+q.dispatchers == 0 && (q.untold == 0 || len(x.groups) > MaxPatterns) {
			delete(x.groups, name)
		}
	}
}

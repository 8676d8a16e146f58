package pubsub

import (
	"container/list"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// groupQueue is a publisher's messages for one group. Each waits in the backlog of the members that may get it,
// so a topic whose members are busy delays no other. x.mu guards it.
type groupQueue struct {
	name       string
	unfinished list.List // of *groupJob, by number; they wait or are at a member
	backlogs   map[backlogKey]*groupBacklog
	interest   uint64 // digest of the group's subscriptions when the jobs were sorted into backlogs

	expiry   *time.Timer // drops the jobs that have had no member for Config.GroupWait; nil: not set
	expiryAt time.Time

	unreported      int    // dropped, and not yet reported to a member
	unreportedTopic string // of the latest drop, unless a notice has been queued for it
}

// groupJob is a group's copy of a message.
type groupJob struct {
	queue  *groupQueue
	number uint64
	topic  string
	call   []byte
	size   int  // of the body
	large  bool // see isLarge
	notice bool // it has no message, and only reports the dropped ones

	// Set for a job that Publish waits for.
	ctx     context.Context
	done    chan struct{} // closed when member and failure are final
	member  string
	failure *unicast.Error // also the latest rejection of a job that still waits

	excluded   []string  // members that would reject it again
	orphanedAt time.Time // since when it has found no subscriber; zero: it has one

	backlog *groupBacklog // that holds its memory
	waiting *list.Element // in that backlog; nil: it is at a member
	entry   *list.Element // in queue.unfinished
}

// jobOverhead is the memory of a groupJob beside its call.
const jobOverhead = 256

func (j *groupJob) cost() int { return jobOverhead + len(j.call) }

func newJob(h *codec.TopicHead, body []byte) *groupJob {
	call := make([]byte, codec.TopicCallSize, codec.TopicCallSize+h.Size()+len(body))
	call = codec.AppendTopicBody(h.Append(call, 1), body)
	return &groupJob{topic: h.Topic, call: call, size: len(body), large: isLarge(h, len(body))}
}

func (x *publisher) groupQueueLocked(group string) *groupQueue {
	if x.groups[group] == nil {
		x.groups[group] = &groupQueue{name: group, backlogs: make(map[backlogKey]*groupBacklog)}
	}
	return x.groups[group]
}

// recordDrop counts a dropped message.
func (q *groupQueue) recordDrop(topic string) {
	q.unreported++
	q.unreportedTopic = topic
}

// hasUnfinished reports whether a job up to that number is unfinished.
func (q *groupQueue) hasUnfinished(number uint64) bool {
	oldest := q.unfinished.Front()
	return oldest != nil && oldest.Value.(*groupJob).number <= number
}

// queueJobLocked queues j for a group, or drops it and returns why.
func (x *publisher) queueJobLocked(g *groupRoute, j *groupJob, isFull bool) error {
	q := x.groupQueueLocked(g.name)
	key, members, err := g.backlogFor(j)
	if err == nil && isFull {
		err = ErrLagged
	}
	if err != nil {
		q.recordDrop(j.topic)
		x.droppedLocked(q.name, 1, err)
		x.queueNoticeLocked(q)
		return err
	}
	x.registerLocked(q, j)
	x.enqueueLocked(j, key, members)
	return nil
}

// registerLocked makes j the newest unfinished job of q.
func (x *publisher) registerLocked(q *groupQueue, j *groupJob) {
	if q.unfinished.Len() == 0 {
		q.interest = 0 // changes were not followed while it was empty
	}
	j.queue, j.number = q, x.nextNumberLocked()
	j.entry = q.unfinished.PushBack(j)
}

// awaitJob returns the outcome of j at a group, for a Publish that waits. Its await locks x.mu.
func (x *publisher) awaitJob(group string, j *groupJob) outcome {
	return outcome{group, func(ctx context.Context) (string, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(x.ctx, cancel)()
		j.ctx, j.done = ctx, make(chan struct{})
		x.mu.Lock()
		x.registerLocked(x.groupQueueLocked(group), j)
		x.placeLocked(j)
		x.mu.Unlock()

		select {
		case <-j.done:
		case <-ctx.Done():
			x.withdrawJob(j)
			<-j.done // a job that is at a member ends with ctx
		}
		if j.failure != nil {
			return "", j.failure
		}
		return j.member + group, nil
	}}
}

// withdrawJob fails a job that still waits when its context has ended.
func (x *publisher) withdrawJob(j *groupJob) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case j.waiting == nil:
		// The job has finished, or it is at a member and its call ends with the same context.
	case x.ctx.Err() != nil:
		x.abandonLocked(j, ErrClosed)
	default:
		x.abandonLocked(j, wiring.Interrupted(j.backlog.feed.Why(), await.Cause(j.ctx)))
	}
}

// pull sends the oldest job of b to a member that is free.
func (x *publisher) pull(b *groupBacklog, claim *unicast.Claim) {
	if !x.pulls.Enter() {
		// Close has begun, and drops the waiting jobs.
		return
	}
	defer x.pulls.Leave()
	x.mu.Lock()
	defer x.mu.Unlock()
	j := x.takeOldestLocked(b)
	if j == nil {
		return
	}
	q := j.queue
	missed := min(q.unreported, codec.MaxTopicCount)
	q.unreported -= missed
	x.mu.Unlock()
	reply, failure := x.sendJob(claim, j, missed)
	x.mu.Lock()

	j.member, j.failure = claim.Member(), failure
	if failure != nil {
		failure.Op = "publish"
	}
	handled := failure == nil || failure.Outcome == unicast.Handled
	if !handled || j.notice && failure != nil { // a release without notices fails one; the next message reports them
		q.unreported += missed
	}
	switch {
	case len(reply) > 0: // the member was told of the gap, and has skipped the message
		j.failure = &unicast.Error{Op: "publish", Node: j.member, Group: q.name, Outcome: unicast.NotDelivered, Err: unicast.ErrBusy}
		x.placeLocked(j)
	case handled:
		if !j.notice {
			x.stats.Sent++
		}
		x.finishJobLocked(j)
	case failure.Outcome == unicast.Unknown:
		// The member may have handled the job, so no other member may get it.
		x.dropJobLocked(j)
	default:
		x.rejectedLocked(j, claim)
	}
}

// sendJob sends j, and tells the member that missed messages were dropped before it. x.mu is not held.
func (x *publisher) sendJob(claim *unicast.Claim, j *groupJob, missed int) ([]byte, *unicast.Error) {
	ctx, limit := j.ctx, time.Duration(0)
	if ctx == nil {
		// No Publish waits for this job, so it has no deadline of its own.
		ctx, limit = x.ctx, x.memberTimeout()
	}
	call := codec.TopicCall{Op: codec.TopicJob, From: x.node.Instance(), Number: uint64(missed)}
	if missed > 0 && claim.Protocol(ctx) >= protocol.LevelLinks {
		// A plain rejection would not say whether the member was told, and the gap would be reported twice.
		call.To = codec.TopicJobReportsSkip
	}
	if limit > 0 && j.large && claim.Protocol(ctx) >= protocol.LevelLinks {
		// A large job that arrives late waits at the member for any length of time, which a deadline would count.
		call.Timeout, limit = x.cfg.GroupTimeout, 0
	}
	call.Append(j.call[:0])
	return claim.Send(ctx, j.topic, j.call, limit)
}

// memberTimeout returns the deadline that this publisher sets for a member's handler, or 0. It is a little
// later than Config.GroupTimeout, so that a member with the same setting names that in its error.
func (x *publisher) memberTimeout() time.Duration {
	if x.cfg.GroupTimeout <= 0 {
		return 0
	}
	return x.cfg.GroupTimeout + x.cfg.GroupTimeout/100
}

// rejectedLocked decides what becomes of a job that was not delivered.
func (x *publisher) rejectedLocked(j *groupJob, claim *unicast.Claim) {
	switch {
	case errors.Is(j.failure, unicast.ErrClosed), errors.As(j.failure, new(*codec.LimitError)):
		// The mailbox is closed, or the job is too large for it. No other member would do better.
		x.dropJobLocked(j)
		return
	case errors.Is(j.failure, unicast.ErrNoListener) && j.done == nil:
		// The subscription has ended, and the news is on its way. The member may subscribe again before it arrives.
		if x.isOverdueLocked(j) {
			x.dropJobLocked(j)
			return
		}
	case claim.Final():
		// This member would reject the job again, as when its policy forbids the topic.
		j.excluded = append(j.excluded, claim.Member())
	default:
		// The member is busy or out of reach. It still subscribes, so Config.GroupWait does not run.
		j.orphanedAt = time.Time{}
	}
	x.placeLocked(j)
}

// isOverdueLocked notes that j has found no subscriber, and reports whether that has lasted for Config.GroupWait.
func (x *publisher) isOverdueLocked(j *groupJob) bool {
	if j.orphanedAt.IsZero() {
		j.orphanedAt = time.Now()
	}
	return time.Since(j.orphanedAt) >= x.cfg.GroupWait
}

// abandonLocked drops a job that no member has.
func (x *publisher) abandonLocked(j *groupJob, why error) {
	group := j.queue.name
	j.failure = &unicast.Error{Op: "publish", Node: group, Group: group, Outcome: unicast.NotDelivered, Err: why}
	x.dropJobLocked(j)
}

// dropJobLocked ends a job that has failed. Unless Publish reports that, it counts as missed.
func (x *publisher) dropJobLocked(j *groupJob) {
	if j.done == nil && !j.notice {
		j.queue.recordDrop(j.topic)
		x.noteGivenUpLocked(j.queue.name, 1)
		x.droppedLocked(j.queue.name, 1, j.failure)
	}
	x.finishJobLocked(j)
}

func (x *publisher) finishJobLocked(j *groupJob) {
	q := j.queue
	x.leaveBacklogLocked(j)
	wasOldest := q.unfinished.Front() == j.entry
	q.unfinished.Remove(j.entry)
	if j.done != nil {
		close(j.done)
	}
	x.queueNoticeLocked(q)
	if wasOldest { // Flush waits for nothing else
		x.progress.Notify()
	}
}

// queueNoticeLocked tells a member of the dropped messages, if no other message is there to do that.
func (x *publisher) queueNoticeLocked(q *groupQueue) {
	if q.unreported == 0 || q.unreportedTopic == "" || q.unfinished.Len() > 0 || x.closed {
		return
	}
	h := codec.TopicHead{Kind: codec.TopicGap, Topic: q.unreportedTopic}
	if x.routeLocked(h.Topic).group(q.name) == nil {
		// No member can be told now. updateGroupsLocked tries again when the routes change.
		return
	}
	q.unreportedTopic = ""
	j := &groupJob{topic: h.Topic, call: h.Append(make([]byte, codec.TopicCallSize), 1), notice: true}
	x.registerLocked(q, j)
	x.placeLocked(j)
}

// updateGroupsLocked follows a change of the routes, and forgets idle groups.
func (x *publisher) updateGroupsLocked() {
	for name, q := range x.groups {
		if q.unfinished.Len() > 0 && x.needsReassignLocked(q) {
			x.reassignJobsLocked(q)
		}
		x.queueNoticeLocked(q)
		// An empty queue stays while it has drops to report, unless there are too many queues.
		if q.unfinished.Len() == 0 && (q.unreported == 0 || len(x.groups) > MaxPatterns) {
			delete(x.groups, name)
		}
	}
}

// closeGroups drops the waiting jobs, and waits for those at members. x.ctx has ended.
func (x *publisher) closeGroups() {
	x.pulls.Close()
	x.mu.Lock()
	for _, q := range x.groups {
		x.reassignJobsLocked(q)
	}
	x.mu.Unlock()
	x.pulls.Wait()
}

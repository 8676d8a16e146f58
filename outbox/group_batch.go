package outbox

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	netflush "github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
)

// This file sends jobs in batches. The jobs of a batch share one goroutine, one commit and one write to each member.
// Each is still a separate call, so it succeeds, fails or takes its time alone.

// An outgoing is a job in a batch.
type outgoing struct {
	*task
	to assignment

	message *record // nil if the message has left its queue
	starts  uint32  // earlier attempts that may have reached a handler
	err     error
}

// pull sends the oldest messages of b to the members that have reserved slots. Choosing the messages this late makes
// them start in order, whichever member becomes free first.
func (p *pool) pull(b *backlog, s *openFeed, take func() []wiring.Claim) {
	sent := make(chan struct{})
	defer close(sent)

	p.o.mu.Lock()
	claims := take() // under the lock, so that members receive the messages in backlog order
	s.offered -= len(claims)
	batch := p.bindLocked(b, claims)
	previous := b.topicState.lastBatch
	b.topicState.lastBatch = sent
	p.refreshLocked(b.topicState)
	p.o.mu.Unlock()

	p.o.assignAll(batch)
	if previous != nil {
		<-previous // it may have needed a commit although this one did not
	}
	var writes netflush.Batch
	for i := range batch {
		batch[i].send(&writes)
	}
	writes.Flush()
}

// bindLocked starts a task for each claim, and releases the claims for which b has no message. o.mu is held.
func (p *pool) bindLocked(b *backlog, claims []wiring.Claim) []outgoing {
	batch := make([]outgoing, 0, len(claims))
	for _, claim := range claims {
		var t *task
		if !p.ended && p.freeTasksLocked(b) > 0 && (!b.key.suspect || p.admitSuspectLocked(claim.Member())) {
			t = p.bindOldestLocked(b)
		}
		if t == nil {
			claim.Release()
			continue
		}
		t.claim, t.endIsolation = claim, t.beginIsolationLocked(claim.Member())
		if !t.crashSensitive && !t.result {
			t.patience = canWait
		}
		batch = append(batch, outgoing{task: t})
	}
	return batch
}

// assignAll makes sure that the assignment of each job is on disk. After a crash, the Outbox then queries that member
// instead of sending the message to a second one.
func (o *Outbox) assignAll(batch []outgoing) {
	var ops []*op
	var committed sync.WaitGroup
	for i := range batch {
		j := &batch[i]
		j.to, j.err = o.assignmentTo(j.claim.Member())
		if j.err != nil || j.takeUnsent() {
			continue
		}
		j.to.attempt = o.nextAttempt()
		committed.Add(1)
		ops = append(ops, &op{
			patience: j.patience,
			apply: func(c *change) error {
				j.message, j.starts = c.assign(j.id(), j.to)
				return nil
			},
			then: func(err error) {
				j.err = err
				committed.Done()
			},
		})
	}
	o.start(ops...)
	committed.Wait()
}

// assignmentTo returns an assignment to the current instance of member, without an attempt ID.
func (o *Outbox) assignmentTo(member string) (assignment, error) {
	a := assignment{member: member, instance: o.instanceOf(member)}
	if a.instance == 0 && o.isReplicated() {
		// Without an instance ID, any instance would accept the job, and the next leader could not stop it from
		// starting late.
		return a, fmt.Errorf("%s is no longer available", member)
	}
	return a, nil
}

// send starts the job's call, which continues in task.Complete.
//
// The call has no timeout, since it stays open while the job crosses a slow link and while its handler runs. If the
// connection breaks, the task queries the member instead of resending the job.
func (j *outgoing) send(writes *netflush.Batch) {
	body, err := j.encode()
	if err != nil {
		j.claim.Release()
		j.notSent(err)
		return
	}
	if err := wiring.CheckHeadersFor(j.o.cluster, j.at.member, j.at.headers); err != nil {
		j.claim.Release()
		j.rejected(err) // not a permanent error, so the job waits for a member that accepts it
		return
	}
	j.claim.Start(j.ctx, j.topicState.topic, body, j.task, writes)
}

// encode begins the attempt, and returns the body of its call.
func (j *outgoing) encode() ([]byte, error) {
	o, r := j.o, j.message
	if j.err != nil {
		return nil, j.err
	}
	if r == nil {
		return nil, errGone
	}
	j.setSince(time.Now())
	j.at = newAttempt(j.seq, r, j.to)
	job := j.at.query
	j.requestIsolation(&job)
	job.Item = new(r.itemWithAttempt(o.clock.now(), j.starts, o.maxResult()))
	job.Acks = o.takeAcks(j.to.member, o.maxAcks())
	body, err := job.Append(o.requestHeader(r.origin))
	j.at.acks, j.at.size = job.Acks, len(body)
	o.count(&o.stats.Batches, 1)
	return body, err
}

// nextAttempt returns the ID of a new attempt. In a shared outbox, each leader counts up from a random number. A worker
// can then record all of a leader's closed attempts as one watermark, which is below that leader's later attempts.
func (o *Outbox) nextAttempt() uint64 {
	if !o.isShared() {
		return rand.Uint64()
	}
	o.lastAttempt.CompareAndSwap(0, rand.Uint64())
	return o.lastAttempt.Add(1)
}

// instanceOf returns the instance ID of a member, or 0 if it is unknown. Workers reject a shared job that is assigned
// to another instance, so a shared outbox does not rely on o.online, which can be two seconds behind.
func (o *Outbox) instanceOf(member string) uint64 {
	if o.isShared() {
		if at, err := o.cluster.Lookup(member, messengerService); err == nil {
			return at.Instance
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.online[member].Instance
}

package inbox

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/outbox/internal/store"
	"github.com/parley-mesh/parley/unicast"
)

var (
	errNoFreeSlot    = errors.New(wiretext.NoFreeSlot)
	errOtherInstance = errors.New("the worker has restarted since the job was assigned")
	errStaleAttempt  = errors.New("the job arrived too long after it was assigned")
)

var resultPending = wirefmt.OutboxResult{State: wirefmt.AttemptPending}

// A job is a group job from its arrival until it is answered. It has a goroutine only until its handler returns. The
// worker then commits its receipt and answers it, together with the other jobs of that commit.
type job struct {
	*groupMember
	call   context.Context
	answer func(reply []byte, err error, b *flush.Batch)

	wirefmt.OutboxJob
	src     source
	group   string
	key     string // the receiptKey
	attempt attemptKey

	tx  *deferredTx
	run *run // may be kept for a long time, so it must not refer to the job once it has ended

	// These fields are set when the handler returns. A run that a shutdown has abandoned must not read them.
	handlerErr error
	output     *wirefmt.OutboxOutput
}

// startJob handles a group job in the slot that the mailbox has acquired for it. The job continues after ctx is done,
// because the sender will query the result.
func (m *groupMember) startJob(ctx context.Context, peer string, body []byte, answer func([]byte, error, *flush.Batch)) {
	if !m.beginCall() {
		answer(nil, &refusal{wirefmt.StatusClosing, store.ErrClosed}, nil)
		return
	}
	j := &job{groupMember: m, call: ctx, answer: answer}
	m.goroutines.Go(func() { j.serve(peer, body) })
}

// acceptJob is the blocking form of startJob.
func (m *groupMember) acceptJob(ctx context.Context, peer string, body []byte) (reply []byte, err error) {
	answered := make(chan struct{})
	m.startJob(ctx, peer, body, func(r []byte, e error, _ *flush.Batch) {
		reply, err = r, e
		close(answered)
	})
	<-answered
	return reply, err
}

func (j *job) serve(peer string, body []byte) {
	switch err := j.parse(peer, body); {
	case err != nil:
		j.reply(nil, err, nil)
	case j.begin(j.src.sender, &j.OutboxJob):
		j.handle()
	case j.fence.state(j.attempt) == attemptStale:
		j.reply(nil, &refusal{wirefmt.StatusBusy, errStaleAttempt}, nil) // a current leader will reassign the job
	default:
		j.reply(resultPending.Append(nil), nil, nil)
	}
}

func (j *job) reply(body []byte, err error, replies *flush.Batch) {
	j.answer(body, err, replies)
	j.calls.Done()
}

// parse decodes the job, and checks that this member may handle it. Any error is a *refusal.
func (j *job) parse(peer string, body []byte) (err error) {
	if j.src, body, err = j.cutSource(j.call, peer, body); err != nil {
		return err
	}
	j.group = wiring.OriginOf(j.call).Group
	j.OutboxJob, err = wirefmt.ParseOutboxJob(body)
	if err == nil && (j.Item == nil || j.group == "") {
		err = errors.New("a job needs a message and a group")
	}
	if err != nil {
		j.count(&j.stats.Malformed, 1)
		return &refusal{wirefmt.StatusMalformed, err}
	}
	if err := j.checkJobPolicy(j.call, j.src, j.Item); err != nil {
		return err
	}
	if j.src.isShared() && j.Instance != 0 && j.Instance != j.instance {
		// A deposed leader can send a job that its successor has already delivered. Only the instance that the job was
		// assigned to can detect that, so reject the job here. A current leader will reassign it.
		return &refusal{wirefmt.StatusBusy, errOtherInstance}
	}
	j.key, j.attempt = receiptKey(j.src.sender, j.ID), attemptKey{j.src.sender, j.Attempt}
	return nil
}

// handle runs the handler. The job is concluded when its run ends, which a shutdown may force before the handler
// returns.
func (j *job) handle() {
	if j.receipts.has(j.key) {
		j.count(&j.stats.Duplicates, 1)
		j.conclude(resultPending, false, nil) // the sender then queries, which waits for the receipt's sync
		return
	}
	j.tx = j.deferredTx()
	if err := j.start(); err != nil {
		j.tx.rollback()
		j.conclude(wirefmt.OutboxResult{State: wirefmt.AttemptNotBegun, Text: err.Error()}, false, nil)
		return
	}
	msg := newMessage(delivery.OriginName(j.src.origin), j.ID, j.Seq, j.Item)
	msg.Group, msg.JobNumber = j.group, j.Seq
	runWithTx(&j.tx.Tx, func(tx *Tx) error { return j.runJob(j.run, tx, msg, &j.OutboxJob) }, j.handlerReturned)
}

// start begins the job's run, unless its handler must not be called.
func (j *job) start() error {
	if err := j.store.Check(); err != nil {
		return err
	}
	sent := wiring.SentAt(j.call)
	switch {
	case !j.cfg.Concurrent && !j.tx.usable(): // usable blocks until the worker is available
		return errInboxClosing
	case j.Item.TTL > 0 && time.Since(sent) >= j.Item.TTL:
		j.count(&j.stats.Expired, 1)
		return errExpired
	}
	j.run = &run{
		key: j.key, from: j.src.peer, topic: j.Item.Topic, seq: j.Seq, job: new(j.attempt), expires: expiryOf(j.Item, sent),
		then: j.runEnded,
	}
	return j.beginRun(j.call, j.run)
}

func (j *job) handlerReturned(err error) {
	j.handlerErr, j.output = err, j.outputFor(0, j.Item.MaxOutput, j.tx.result)
	if err == nil && j.runs.claimCommit(j.run) {
		j.commitReceipt()
		return
	}
	result := resultStopped
	if err != nil {
		result = j.resultOf(j.run, err)
	}
	j.tx.rollback()
	j.finishRun(j.run, result, nil)
}

func (j *job) runEnded(replies *flush.Batch) {
	result := j.run.result
	j.run.then = nil
	if result == resultHandled {
		result.Output = j.output
	}
	j.conclude(result, result.State == wirefmt.AttemptNotBegun && errors.Is(j.handlerErr, unicast.ErrBusy), replies)
}

// conclude answers a job that has begun. busy is true if the handler turned out to have no free slot for it.
func (j *job) conclude(result wirefmt.OutboxResult, busy bool, replies *flush.Batch) {
	queried := j.end(j.src.sender, &j.OutboxJob, result)
	if result.State == wirefmt.AttemptLost && result.Note != wirefmt.NoteStopped && !delivery.IsUnreported(result.Text) {
		result.State = wirefmt.AttemptPending // a failed commit may still have reached the disk, so make the sender query
	}
	if result.State != wirefmt.AttemptPending && !queried {
		j.runs.markReported(j.call, j.key)
	}
	if err := refusalOf(result, busy); err != nil {
		j.reply(nil, err, replies)
		return
	}
	j.reply(result.Append(nil), nil, replies)
}

// refusalOf returns an error if result says something about this member, rather than only about the job.
func refusalOf(result wirefmt.OutboxResult, busy bool) error {
	switch {
	case result.State == wirefmt.AttemptFailed && result.Note != wirefmt.NoteNever:
		// Senders back off from a member that keeps failing.
		return &refusal{wirefmt.StatusHandlerError, errors.New(result.Text)}
	case result.State != wirefmt.AttemptNotBegun || result.Pause > 0: // a delay applies to all members
		return nil
	case busy:
		return &refusal{wirefmt.StatusBusy, errNoFreeSlot}
	}
	// The sender tries the other members, and then backs off.
	return &refusal{wirefmt.StatusNoHandler, errors.New(result.Text)}
}

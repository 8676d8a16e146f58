package client

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// jobPollTime is the timeout of one request that waits for a job. The agent requires a timeout, so longer waits use
// repeated requests.
const jobPollTime = time.Minute

// JobState is the state of a [Job].
type JobState string

// The states of a job. The last three are final, unless a failed job is retried.
const (
	JobDelayed  JobState = "delayed"   // its start time has not come yet
	JobWaiting  JobState = "waiting"   // it is waiting for a receiver, or for its next attempt
	JobRunning  JobState = "running"   // a handler is running
	JobDone     JobState = "done"      // a handler has succeeded
	JobFailed   JobState = "failed"    // it is a dead letter
	JobCanceled JobState = "cancelled" // it was canceled
)

// Job is the status of a message in the agent's outbox.
type Job struct {
	ID       string
	State    JobState
	Why      string    // the last error, or why the job is waiting or has no result
	Attempts int       // how often its handler has failed
	Member   string    // the member of the group that has or had the job, if any
	At       time.Time // when a delayed job starts
	Ended    time.Time // when it reached a final state

	// MaybeHandled reports, for a job that is not done, whether a handler may have run without reporting its outcome.
	MaybeHandled bool
}

// Put stores a message in the agent's outbox, and returns its job ID once the message is on disk. The agent then
// delivers it at least once, even if the receiver is down now or either node crashes. The agent must have a data
// directory or, for a group, a shared outbox. Warnings, such as a topic without a listener, go to Config.Logger.
//
// to is a node or a group, as for [Client.Send]. The ID is valid at this agent, and at all agents that share its
// outbox. With a [Key], Put is retried automatically if the agent crashes, and is safe to repeat after
// [ErrUnknownOutcome].
func (c *Client) Put(ctx context.Context, to, topic string, body []byte, opts ...CallOption) (id string, err error) {
	r, err := c.deliver(ctx, newOutgoing(api.KindOutbox, to, topic, body), opts)
	if r.Stored.Warning != "" {
		c.quiet.Warn("the Parley agent stored a message with a warning", "id", r.Stored.ID, "warning", r.Stored.Warning)
	}
	return r.Stored.ID, err
}

// Job returns the current status of a job. A failed job is not an error. If the ID is unknown or has expired, the
// error matches [ErrNotFound].
func (c *Client) Job(ctx context.Context, id string) (Job, error) {
	return c.jobCall(ctx, api.JobCall{ID: id})
}

// CancelJob cancels a job and the context of its running handler, and returns the new status. A job that is done
// stays done.
func (c *Client) CancelJob(ctx context.Context, id string) (Job, error) {
	return c.jobCall(ctx, api.JobCall{ID: id, Action: api.JobCancel})
}

// RetryJob starts a failed, delayed or waiting job immediately, and returns the new status. The job may get a new ID,
// but its old ID remains valid.
func (c *Client) RetryJob(ctx context.Context, id string) (Job, error) {
	return c.jobCall(ctx, api.JobCall{ID: id, Action: api.JobRetry})
}

func (c *Client) jobCall(ctx context.Context, call api.JobCall) (Job, error) {
	if call.ID == "" {
		return Job{}, errNoID()
	}
	var job api.Job
	err := c.call(ctx, "", func(ctx context.Context, session *agentconn.SharedSession) (err error) {
		job, err = session.Job(ctx, call, false)
		return err
	})
	return publicJob(job), err
}

// WaitJob waits until a job is done, has failed or is canceled, and returns its status. It keeps waiting across
// restarts of the agent and outages of a shared outbox. If ctx is done first, WaitJob returns an error, and the job
// continues.
func (c *Client) WaitJob(ctx context.Context, id string) (Job, error) {
	job, err := c.waitJob(ctx, id, false)
	return publicJob(job), err
}

// JobResult waits like [Client.WaitJob], and returns the reply of the job's handler. The job must have been stored
// with [KeepResult]. If there is no result, the error matches [ErrJobFailed], [ErrJobCanceled] or [ErrNoJobResult].
func (c *Client) JobResult(ctx context.Context, id string) ([]byte, error) {
	job, err := c.waitJob(ctx, id, true)
	if err != nil {
		return nil, err
	}
	return job.Result, publicError(ctx, withGoAdvice(job.CheckResult()))
}

func (c *Client) waitJob(ctx context.Context, id string, withResult bool) (job api.Job, err error) {
	if id == "" {
		return job, errNoID()
	}
	ctx, cancel := untilClosed(ctx, c.accepting)
	defer cancel()
	err = c.await(ctx, "", func(ctx context.Context, session *agentconn.SharedSession) error {
		backoff := await.Backoff{Min: 250 * time.Millisecond, Max: time.Second}
		for {
			polling, cancel := context.WithTimeout(ctx, jobPollTime)
			latest, err := session.Job(polling, api.JobCall{ID: id, Wait: true}, withResult)
			cancel()
			if err == nil {
				job = latest
			}
			switch {
			case job.HasFinished():
				return nil
			case hasCode(err, api.CodeUnavailable): // the agent cannot reach the host of its shared outbox
				if !backoff.Sleep(ctx) {
					return err
				}
			case ctx.Err() == context.DeadlineExceeded && job.ID != "":
				return withGoAdvice(job.CheckResult()) // a timeout that describes the job's latest known state
			case hasCode(err, api.CodeTimeout) && ctx.Err() == nil: // this poll timed out behind other calls that wait for jobs
			case err != nil:
				return err
			}
		}
	})
	return job, err
}

func hasCode(err error, code api.Code) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == code
}

func errNoID() error { return usage("the job ID is empty; pass the ID that Client.Put returned") }

func publicJob(j api.Job) Job {
	return Job{
		ID: j.ID, State: JobState(j.State), Why: j.Why, Attempts: j.Attempts, Member: j.Member,
		At: j.At, Ended: j.Ended, MaybeHandled: j.MaybeHandled,
	}
}

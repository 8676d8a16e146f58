package session

import (
	"cmp"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// jobs is a session's state for job frames. Waits do not count against the limit on calls, because they can last for
// hours.
type jobs struct {
	mu    sync.Mutex
	waits map[frame.Ref]context.CancelFunc

	// largeSlot is a semaphore that allows one large result at a time. It limits the memory used for a client that does
	// not read.
	largeSlot chan struct{}
}

func (s *session) callJob(f *frame.FromClient) error {
	if err := checkJobCall(f); err != nil {
		return err
	}
	open := s.openJobCall
	if f.Job.Wait {
		open = s.openWait
	}
	ctx, cancel := context.WithTimeout(s.ctx, cmp.Or(f.Timeout, s.Timeout))
	release, err := open(f.Ref, cancel)
	if err != nil {
		cancel()
		return err
	}
	c := jobCall{session: s, ref: f.Ref, withResult: f.WithResult, release: sync.OnceFunc(release)}
	asked := f.Job
	asked.ReadsResult = f.WithResult
	go func() { // stopped when the session closes; counted in s.work
		defer s.work.done()
		defer cancel()
		if err := c.run(ctx, asked); err != nil {
			s.send(frame.FromAgent{Type: frame.TypeFault, Ref: c.ref, Error: s.fault(err, false)})
		}
	}()
	return nil
}

func checkJobCall(f *frame.FromClient) error {
	const maxJobID = 1 << 10 // bytes; longer than any valid ID
	switch action := f.Job.Action; {
	case len(f.Job.ID) > maxJobID:
		return api.NewFault(api.CodeNoMessage, "", "the job ID is too long", nil)
	case f.Job.ID == "":
		return usage("a frame of type job requires the id of a stored message")
	case action != "" && action != api.JobCancel && action != api.JobRetry:
		return usage("unknown action %.40q; use %s or %s", action, api.JobCancel, api.JobRetry)
	case f.Job.Wait && (action != "" || f.Ref.IsZero()):
		return usage("waiting for a job requires a ref, and cannot have an action")
	case f.Timeout > frame.MaxJobTimeout:
		return usage("timeout is %v, and the limit is %v; wait again after that time", f.Timeout, frame.MaxJobTimeout)
	}
	return nil
}

// openJobCall registers a call in s.work. It holds one of the session's call slots until release is called.
func (s *session) openJobCall(ref frame.Ref, cancel context.CancelFunc) (release func(), err error) {
	c, err := s.openCall(ref, frame.TypeJob, 0)
	if err != nil {
		return nil, err
	}
	c.cancel = cancel
	return func() { s.calls.remove(c) }, nil
}

// openWait registers a wait in s.work. It holds one of the server's wait slots until release is called.
func (s *session) openWait(ref frame.Ref, cancel context.CancelFunc) (release func(), err error) {
	j := &s.jobs
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.waits[ref] != nil {
		return nil, usage("the ref %s belongs to another wait", ref)
	}
	if err := s.Waits.Take(1); err != nil {
		return nil, err
	}
	if err := s.work.begin(); err != nil {
		s.Waits.Release(1)
		return nil, err
	}
	j.waits[ref] = cancel
	return func() {
		s.Waits.Release(1)
		j.mu.Lock()
		defer j.mu.Unlock()
		delete(j.waits, ref)
	}, nil
}

func (j *jobs) cancelWait(ref frame.Ref) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if cancel := j.waits[ref]; cancel != nil {
		cancel()
	}
}

type jobCall struct {
	*session
	ref        frame.Ref
	withResult bool
	release    func() // frees the call's slot; idempotent; call it before responding
}

// run makes the call and sends its result. If it returns an error, the caller must send that instead.
func (c *jobCall) run(ctx context.Context, asked api.JobCall) (err error) {
	defer c.release()
	defer c.recoverPanic(&err)
	job, err := c.Agent.Job(ctx, asked)
	if err != nil {
		return err
	}
	result := job.Result
	job.Result = nil
	if !c.withResult {
		result = nil
	}
	if len(result) > smallReply {
		return c.sendLarge(job.ID)
	}
	c.release()
	f := frame.FromAgent{Type: frame.TypeResult, Ref: c.ref, Job: &job}
	c.out.lock()
	c.out.buf = f.AppendValue(c.out.buf, result, c.raw)
	c.out.unlockAndFlushSoon()
	return nil
}

func (c *jobCall) sendLarge(id string) error {
	c.jobs.largeSlot <- struct{}{} // cannot block forever: the holder returns when the session closes
	defer func() { <-c.jobs.largeSlot }()
	c.release()
	for c.awaitValueSpace(c.ctx) == nil {
		job, err := c.Agent.Job(c.ctx, api.JobCall{ID: id})
		if err != nil {
			return err
		}
		if c.offerValue(c.ctx, &frame.FromAgent{Type: frame.TypeResult, Ref: c.ref, Job: &job}, job.Result) {
			return nil
		}
	}
	return api.Stopping("", nil) // the agent is stopping, or the client has disconnected
}

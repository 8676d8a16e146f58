package session

import (
	"cmp"
	"context"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// jobs is what a session keeps for its job frames. Those that wait are outside of the window of calls,
// which they would fill for hours.
type jobs struct {
	mu    sync.Mutex
	waits map[frame.Ref]context.CancelFunc

	// largeSlot has an element while a call holds a large result. So a client that does not read costs the memory of one.
	largeSlot chan struct{}
}

// callJob begins the call of a job frame.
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
	go func() { // ends with the session, as a piece of its work
		defer s.work.done()
		defer cancel()
		if err := c.run(ctx, asked); err != nil {
			s.send(frame.FromAgent{Type: frame.TypeFault, Ref: c.ref, Error: s.fault(err, false)})
		}
	}()
	return nil
}

func checkJobCall(f *frame.FromClient) error {
	const maxJobID = 1 << 10 // bytes; beyond any valid one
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

// openJobCall begins a piece of work, with a place in the window until release.
func (s *session) openJobCall(ref frame.Ref, cancel context.CancelFunc) (release func(), err error) {
	c, err := s.openCall(ref, frame.TypeJob, 0)
	if err != nil {
		return nil, err
	}
	c.cancel = cancel
	return func() { s.calls.remove(c) }, nil
}

// openWait begins a piece of work, with a place among the server's waits until release.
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

// jobCall is a job frame that awaits its result.
type jobCall struct {
	*session
	ref        frame.Ref
	withResult bool
	release    func() // frees its place, before the client can see its end; it may be called again
}

// run makes the call and sends its result. The caller sends the error.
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

// sendLarge reads a result again when the client has room for it.
func (c *jobCall) sendLarge(id string) error {
	c.jobs.largeSlot <- struct{}{} // its holder ends with the session
	defer func() { <-c.jobs.largeSlot }()
	c.release()
	for c.awaitValueRoom(c.ctx) == nil {
		job, err := c.Agent.Job(c.ctx, api.JobCall{ID: id})
		if err != nil {
			return err
		}
		if c.offerValue(c.ctx, &frame.FromAgent{Type: frame.TypeResult, Ref: c.ref, Job: &job}, job.Result) {
			return nil
		}
	}
	return api.Stopping("", nil) // or else the client has gone
}

package server

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	paramJob = "job"

	pathJob       = api.PathJobs + "/{" + paramJob + "}"
	pathJobResult = pathJob + "/result"
	pathJobRetry  = pathJob + "/retry"
)

var jobQuery = []string{api.OptionWait.Name, api.ParamTimeout}

// joinJobID merges the path segments of a job ID into one, so that its slashes need no escaping. An ID ends with a
// number, so a trailing "result" or "retry" is never part of it.
func joinJobID(segments []string) []string {
	first, end := strings.Count(pathJob, "/"), len(segments)
	if last := pathJob + "/" + segments[end-1]; last == pathJobResult || last == pathJobRetry {
		end--
	}
	if end <= first {
		return segments
	}
	return slices.Concat(segments[:first], []string{strings.Join(segments[first:end], "/")}, segments[end:])
}

func (c *apiCall) jobState(ctx context.Context) (any, error) {
	return c.job(ctx, api.JobCall{Wait: c.to.Wait})
}

func withJobAction(action string) func(*apiCall, context.Context) (any, error) {
	return func(c *apiCall, ctx context.Context) (any, error) { return c.job(ctx, api.JobCall{Action: action}) }
}

func (c *apiCall) jobResult(ctx context.Context) (any, error) {
	job, err := c.job(ctx, api.JobCall{Wait: true, ReadsResult: true})
	if err != nil {
		return nil, err
	}
	if err := job.CheckResult(); err != nil {
		return nil, err
	}
	if c.gateway != nil { // charge the result, which stays in memory while a slow client reads it
		memory := bodyBudget{c.gateway}
		if err := memory.Take(len(job.Result)); err != nil {
			return nil, err
		}
		defer memory.Release(len(job.Result))
	} else if len(job.Result) > smallBody && !c.unread.has(len(job.Result)) {
		return nil, c.respondThrottled(job.ID)
	}
	return nil, c.respond(c.status, job.Result)
}

// respondThrottled writes a large job result when the budget for unread responses is exhausted. It waits for one of
// maxResultWrites slots, and then rereads the result. The wait does not count against the call's timeout, because each
// write has a short deadline.
func (c *apiCall) respondThrottled(id string) error {
	select {
	case c.resultSlots <- struct{}{}:
		defer func() { <-c.resultSlots }()
	case <-c.r.Context().Done():
		return api.Stopping("", nil) // the agent is stopping, or the client has disconnected
	}
	ctx, cancel := context.WithTimeout(c.r.Context(), max(c.timeout, defaultCallTimeout))
	defer cancel()
	job, err := c.jobFor(ctx, c.rights, api.JobCall{ID: id})
	if err := cmp.Or(err, job.CheckResult()); err != nil {
		return err
	}
	c.hurryReader()
	return c.respond(c.status, job.Result)
}

func (c *apiCall) job(ctx context.Context, asked api.JobCall) (api.Job, error) {
	if c.gateway != nil {
		if err := checkTimeout(c.timeout); err != nil {
			return api.Job{}, err
		}
	}
	if asked.Wait {
		leave, err := c.enterWait()
		if err != nil {
			return api.Job{}, err
		}
		defer leave()
	}
	asked.ID = c.params.Get(paramJob)
	return c.jobFor(ctx, c.rights, asked)
}

// enterWait counts a wait at the gateway as a stream, so that waits cannot use up all connections.
func (c *apiCall) enterWait() (leave func(), err error) {
	if c.gateway != nil {
		return c.gateway.enterStream()
	}
	waits := waitBudget{c.base}
	if err := waits.Take(1); err != nil {
		return nil, err
	}
	return func() { waits.Release(1) }, nil
}

type waitBudget struct{ b *base }

func (w waitBudget) Take(n int) error {
	if !w.b.waits.take(n) {
		return reject(api.CodeBusy, "this agent has reached its limit of %d calls waiting for jobs; get the state without waiting, or try again later", w.b.limits.waits)
	}
	return nil
}

func (w waitBudget) Release(n int) { w.b.waits.give(n) }

package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// ErrOldAgent is the cause of a fault for a call that the agent's release does not have.
var ErrOldAgent = errors.New("the agent runs an older release")

// explainOldAgent rewords the fault with which an agent rejects an unknown path, and returns any other err as it is.
func (c *Client) explainOldAgent(err error, outcome, lacks string) error {
	if !isUnknownRoute(err) {
		return err
	}
	message := fmt.Sprintf("the agent at %s runs an older release, which does not support %s%s; upgrade and restart it", c.path, lacks, inParens(outcome))
	return api.NewFault(api.CodeUsage, outcome, message, ErrOldAgent)
}

func jobPath(id string) string { return api.PathJobs + "/" + url.PathEscape(id) }

// Job returns the state of a stored message, with its result. With wait it does so when the job has ended,
// or at the deadline of ctx.
func (c *Client) Job(ctx context.Context, id string, wait bool) (job api.Job, err error) {
	q := url.Values{}
	if wait {
		q.Set(api.OptionWait.Name, "true")
	}
	err = c.call(ctx, "", http.MethodGet, jobPath(id), q, nil, &job)
	if err == nil && job.HasResult {
		err = c.call(ctx, "", http.MethodGet, jobPath(id)+"/result", nil, nil, &job.Result)
	}
	return job, c.explainOldAgent(err, "", "job states and results")
}

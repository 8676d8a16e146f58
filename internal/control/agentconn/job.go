package agentconn

import (
	"context"
	"net/http"
	"net/url"

	"github.com/parley-mesh/parley/internal/control/api"
)

func jobPath(id string) string { return api.PathJobs + "/" + url.PathEscape(id) }

// Job returns the state of a stored message, with its result. With wait it does so when the job has ended,
// or at the deadline of ctx.
func (c *Client) Job(ctx context.Context, id string, wait bool) (job api.Job, err error) {
	q := url.Values{}
	if wait {
		q.Set(api.OptionWait.Name, "true")
	}
	err = c.Call(ctx, "", http.MethodGet, jobPath(id), q, nil, &job)
	if err == nil && job.HasResult {
		err = c.Call(ctx, "", http.MethodGet, jobPath(id)+"/result", nil, nil, &job.Result)
	}
	return job, c.explainOldAgent(err, "", "job states and results")
}

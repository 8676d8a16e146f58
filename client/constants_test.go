package client

import (
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/messaging/queries"
)

func TestConstantsMatchTheAgent(t *testing.T) {
	for _, c := range []struct{ got, want string }{
		{AllNodes, queries.AllNodes},
		{string(JobDelayed), api.StateDelayed},
		{string(JobWaiting), api.StateWaiting},
		{string(JobRunning), api.StateRunning},
		{string(JobDone), api.StateDone},
		{string(JobFailed), api.StateFailed},
		{string(JobCanceled), api.StateCancelled},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want the agent's value %q", c.got, c.want)
		}
	}
}

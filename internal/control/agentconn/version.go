package agentconn

import (
	"context"
	"errors"
	"net/http"

	"github.com/parley-mesh/parley/internal/control/api"
)

// minVersion is the lowest protocol version that an agent may announce in its welcome. Parley 0.5 announces 6.
const minVersion = 8

var errTooOld = errors.New("the agent runs Parley 0.5 or older")

func (c *Client) tooOld() *api.Fault {
	message := "the agent at " + c.path() + " runs Parley 0.5 or older; stop it with SIGTERM or systemctl, " +
		"and start it with the new program; upgrade a cluster through commit 7218594, or by stopping all of its nodes"
	return api.NewFault(api.CodeUsage, "", message, errTooOld)
}

// checkVersion fails if the agent is too old. HTTP requests carry no version, and such an agent might ignore a
// parameter that it does not know, so a Client opens one session before its first request.
//
// It ignores all other errors, because the request that follows runs into them too and reports them with its outcome.
func (c *Client) checkVersion(ctx context.Context) error {
	if c.isSupported.Load() {
		return nil
	}
	s, err := c.openSession(ctx, "")
	if err == nil {
		s.close(0)
	} else if errors.Is(err, errTooOld) {
		return err
	}
	return nil
}

// roundTrip sends req, unless the agent is too old.
func (c *Client) roundTrip(req *http.Request) (*http.Response, error) {
	if err := c.checkVersion(req.Context()); err != nil {
		return nil, err
	}
	return c.http.Do(req)
}

package admin

import "github.com/parley-mesh/parley/internal/control/agentconn"

// Client is the agent client that parley's commands use. It adds the calls of this package to an [agentconn.Client],
// and is safe for concurrent use.
type Client struct{ *agentconn.Client }

// New returns a client of the agent whose socket is at path. It does not connect until the first call.
func New(path string) *Client { return &Client{agentconn.New(path)} }

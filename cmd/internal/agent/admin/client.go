package admin

import "github.com/parley-mesh/parley/internal/control/agentconn"

// Client adds the calls of this package to an [agentconn.Client]. It is safe for concurrent use.
type Client struct{ *agentconn.Client }

// New returns a client of the agent whose socket is at path. It does not connect until the first call.
func New(path string) *Client { return &Client{agentconn.New(path)} }

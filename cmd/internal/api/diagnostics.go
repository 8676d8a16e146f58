package api

import (
	"context"
	"net/http"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/status"
)

// Diagnostics are the calls that look at the cluster.
type Diagnostics interface {
	// Examine asks the nodes for their reports and diagnoses them.
	Examine(ctx context.Context, q doctor.Query) (doctor.View, error)
	// RoundTrip returns what the probes between two nodes have measured.
	RoundTrip(ctx context.Context, between Pair) (status.Link, error)
	// Trace sends a message and times its steps. The error of the send is in the Trace.
	Trace(ctx context.Context, to Target, body []byte) (Trace, error)
	// DryRun is Trace without a delivery: it pings the node and asks whether the topic has a listener.
	DryRun(ctx context.Context, to Target) (Trace, error)
}

// Pair names the two ends of a round trip.
type Pair struct {
	From string `json:"from,omitempty"` // empty: the local node
	To   string `json:"to"`
}

// Trace is the course of one message.
type Trace struct {
	Steps []Step `json:"steps"`
	Fault *Fault `json:"fault,omitempty"` // why the message failed
}

// Step is one step of a Trace.
type Step struct {
	Name   string        `json:"name"`
	End    time.Duration `json:"end"` // since the trace began
	Detail string        `json:"detail,omitempty"`
	Error  string        `json:"error,omitempty"`
}

const (
	pathExamine   = "/v1/examine"
	pathRoundTrip = "/v1/rtt"
	pathTrace     = "/v1/trace"
	pathDryRun    = "/v1/dry-run"
)

func (c *call) trace(ctx context.Context) (any, error)  { return c.agent.Trace(ctx, c.to, c.body) }
func (c *call) dryRun(ctx context.Context) (any, error) { return c.agent.DryRun(ctx, c.to) }

// Examine returns the agent's diagnosis of the cluster.
func (c *Client) Examine(ctx context.Context, q doctor.Query) (doctor.View, error) {
	return postJSON[doctor.View](ctx, c, pathExamine, q)
}

// RoundTrip returns the measured round trip between two nodes.
func (c *Client) RoundTrip(ctx context.Context, between Pair) (status.Link, error) {
	return postJSON[status.Link](ctx, c, pathRoundTrip, between)
}

// Trace sends a message and returns its steps.
func (c *Client) Trace(ctx context.Context, to Target, body []byte) (t Trace, err error) {
	err = c.call(ctx, Unknown, http.MethodPost, pathTrace, to.query(), body, &t)
	return t, err
}

// DryRun returns the steps that a message would take.
func (c *Client) DryRun(ctx context.Context, to Target) (t Trace, err error) {
	err = c.call(ctx, "", http.MethodPost, pathDryRun, to.query(), nil, &t)
	return t, err
}

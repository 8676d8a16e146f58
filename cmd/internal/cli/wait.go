package cli

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/parley-mesh/parley/cmd/internal/socket"
)

// agentPoll is how often --wait looks for the local agent.
const agentPoll = 50 * time.Millisecond

// whileAgentIsAway repeats try until ctx ends, as long as it fails because the
// local agent is not running or is stopping. It never repeats a message that
// may have been delivered.
func whileAgentIsAway(ctx context.Context, try func() error) error {
	for {
		err := try()
		f, ok := errors.AsType[*api.Fault](err)
		if !ok || f.Code != api.CodeUnreachable || f.Outcome != api.NotDelivered {
			return err
		}
		select {
		case <-time.After(agentPoll):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return api.NewFault(f.Code, f.Outcome, "gave up waiting for the local agent: "+f.Message, err)
		}
	}
}

// awaitAgent is socket.Choose that waits until the agent accepts connections.
func awaitAgent(ctx context.Context, given, name string) (path string, err error) {
	err = whileAgentIsAway(ctx, func() error {
		path, err = socket.Choose(given, name)
		if f, ok := errors.AsType[*api.Fault](err); ok {
			return api.NewFault(f.Code, api.NotDelivered, f.Message, err)
		}
		if err == nil && !socket.Live(path) {
			return api.NewFault(api.CodeUnreachable, api.NotDelivered,
				sprintf(`no agent answers at %s (%s); start one with "parley agent"`, path, api.NotDelivered), nil)
		}
		return err
	})
	return path, err
}

// waitingMail is the local agent under --wait: its calls outlast a restart of the agent.
type waitingMail struct{ client.Cluster }

func (m waitingMail) Send(ctx context.Context, to api.Target, body []byte) error {
	return whileAgentIsAway(ctx, func() error { return m.Cluster.Send(ctx, to, body) })
}

func (m waitingMail) Push(ctx context.Context, to api.Target, body []byte) error {
	return whileAgentIsAway(ctx, func() error { return m.Cluster.Push(ctx, to, body) })
}

func (m waitingMail) Request(ctx context.Context, to api.Target, body []byte) (reply []byte, err error) {
	err = whileAgentIsAway(ctx, func() error {
		reply, err = m.Cluster.Request(ctx, to, body)
		return err
	})
	return reply, err
}

func (m waitingMail) Ping(ctx context.Context, to api.Target) (answer api.Pong, err error) {
	err = whileAgentIsAway(ctx, func() error {
		answer, err = m.Cluster.Ping(ctx, to)
		if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeUnreachable {
			f.Outcome = api.NotDelivered // a ping is always safe to repeat
		}
		return err
	})
	return answer, err
}

package agentconn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// This file supports agents that run an older release than the command.
//
// Agents up to 0.3 ignore unknown parameters. If that would change the meaning of a call, the call uses a separate
// path, which those agents reject.

// ErrOldAgent is the cause of a fault for a call that the agent's release does not have.
var ErrOldAgent = errors.New("the agent runs an older release")

// ErrNoSessions says that the agent is of a release without the client protocol.
var ErrNoSessions = errors.New("the agent runs an older release, which does not support sessions")

// explainOldAgent rewords the fault with which an agent rejects an unknown path, and returns any other err as it is.
func (c *Client) explainOldAgent(err error, outcome, lacks string) error {
	if !isUnknownRoute(err) {
		return err
	}
	message := fmt.Sprintf("the agent at %s runs an older release, which does not support %s%s; upgrade and restart it", c.path, lacks, inParens(outcome))
	return api.NewFault(api.CodeUsage, outcome, message, ErrOldAgent)
}

func tracePath(d api.Delivery) string {
	switch {
	case d.DryRun && d.Owner != "":
		return api.PathDryRunOwner
	case d.DryRun:
		return api.PathDryRun
	case d.Owner != "":
		return api.PathTraceOwner
	}
	return api.PathTrace
}

func listenPath(opts api.ListenOptions) string {
	path := api.PathListen
	if opts.Watch {
		path = api.PathWatch // an older agent must reject the call, not count the copies as handled
	} else if len(opts.Groups) > 0 || slices.ContainsFunc(opts.Topics, isLaterPattern) {
		path = api.PathEnter // nor ignore the groups, nor take a star literally
	}
	return path
}

// isLaterPattern reports whether p is beyond the agents of the first release, which know only "*" and a final ".*".
func isLaterPattern(p string) bool {
	return p != "*" && strings.Contains(strings.TrimSuffix(p, ".*"), "*")
}

// releasedEvents streams the events over HTTP, for an agent that does not support sessions.
func (r *Receiver) releasedEvents(ctx context.Context, kind string, opts api.ListenOptions, yield func(api.ListenerEvent, error) bool) {
	events := r.client.Listen
	if kind == frame.TypeSubscribe {
		events = r.client.Subscribe
	}
	if hasSeveralPatterns(kind, opts) {
		yield(api.ListenerEvent{}, r.onePatternFault())
		return
	}
	for ev, err := range events(ctx, opts) {
		if !yield(ev, err) || err != nil || !yield(api.ListenerEvent{Type: api.ListenerIdle}, nil) {
			return
		}
	}
}

func hasSeveralPatterns(kind string, opts api.ListenOptions) bool {
	return kind == frame.TypeSubscribe && len(opts.Topics) > 1
}

func (r *Receiver) onePatternFault() *api.Fault {
	return api.NewFault(api.CodeUsage, "",
		"the agent at "+r.client.path+" runs an older release, which accepts only one pattern; upgrade it, or run a separate subscribe for each", nil)
}

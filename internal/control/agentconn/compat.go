package agentconn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/text/display"
)

// This file supports agents that run an older release than the command.
//
// Agents up to 0.3 ignore unknown parameters. If ignoring a parameter would change the meaning of a call, the call uses
// a separate URL path, so that those agents reject it.

// ErrOldAgent is the cause of a fault for a call that the agent's release does not support.
var ErrOldAgent = errors.New("the agent runs an older release")

var ErrNoSessions = errors.New("the agent runs an older release, which does not support sessions")

// explainOldAgent replaces an "unknown route" fault with one that names the missing feature, given by lacks.
func (c *Client) explainOldAgent(err error, outcome, lacks string) error {
	if !isUnknownRoute(err) {
		return err
	}
	message := fmt.Sprintf("the agent at %s runs an older release, which does not support %s%s; upgrade and restart it", c.path(), lacks, inParens(outcome))
	return api.NewFault(api.CodeUsage, outcome, message, ErrOldAgent)
}

// dropCommandAdvice removes advice about command-line flags from a fault that is meant for a client library. An older
// agent sends such advice because it ignores api.HeaderLanguage. Its faults are recognized by their Reason field, which
// newer agents leave empty for a library.
func (c *Client) dropCommandAdvice(f *api.Fault) *api.Fault {
	if c.language != "" && f.Reason != "" {
		return f.WithAdvice(api.Advice{})
	}
	return f
}

func (c *Client) jobOptions() string {
	words := api.CommandLine
	if c.language == api.LanguageGo {
		words = api.GoClient
	}
	return api.Advise("%s, %s, %s and %s", api.OptionResult, api.OptionDelay, api.OptionAt, api.OptionAttempts).In(words)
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
		path = api.PathWatch // an older agent would ignore Watch and count the watched messages as handled
	} else if len(opts.Groups) > 0 || slices.ContainsFunc(opts.Topics, needsWildcardSupport) {
		path = api.PathEnter // an older agent would ignore the groups or match * literally
	}
	return path
}

// needsWildcardSupport reports whether p is a pattern that agents of the first release cannot match. They support
// only "*" and a trailing ".*".
func needsWildcardSupport(p string) bool {
	return p != "*" && strings.Contains(strings.TrimSuffix(p, ".*"), "*")
}

// legacyEvents streams the events over HTTP, for an agent that does not support sessions.
func (r *Receiver) legacyEvents(ctx context.Context, kind string, opts api.ListenOptions, yield func(api.ListenerEvent, error) bool) {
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
		"the agent at "+r.client.path()+" runs an older release, which accepts only one pattern; upgrade it, or run a separate subscribe for each", nil)
}

// withoutExit removes a failed command's exit code and output from a, for an agent that cannot forward them.
func withoutExit(a api.Answer) api.Answer {
	if a.ExitCode != 0 {
		a.ExitCode, a.Reply = 0, nil
	}
	return a
}

// restartWindow duplicates broadcast.RestartWindow, which this package cannot import.
const restartWindow = 30 * time.Second

// legacyAudience determines the audience of a query through other calls, for an agent that lacks api.PathAudience.
func (c *Client) legacyAudience(ctx context.Context, to api.SendOptions) (a api.Audience, err error) {
	if to.Node == "" {
		a, err = c.allMembers(ctx)
	} else {
		a, err = c.groupMembers(ctx, to)
	}
	if to.Wait {
		a = a.IncludingDown()
	}
	return a, err
}

func (c *Client) allMembers(ctx context.Context) (api.Audience, error) {
	members, err := c.Members(ctx)
	a := api.Audience{Unreached: make(map[string]api.Failure)}
	for _, m := range members {
		switch {
		case m.Status == "alive":
			a.Nodes = append(a.Nodes, m.Name)
		case m.Status == "failed":
			a.Unreached[m.Name] = api.Failure{Error: "it has failed", Outcome: api.NotDelivered, Code: api.CodeNodeFailed}
		case time.Since(m.Since) <= restartWindow:
			a.Unreached[m.Name] = api.Failure{Error: "it left the cluster", Outcome: api.NotDelivered, Code: api.CodeNodeLeft}
		}
	}
	return a, err
}

// groupMembers lists a group through Recipients, which applies the agent's policy on who may join the group.
func (c *Client) groupMembers(ctx context.Context, to api.SendOptions) (api.Audience, error) {
	r, err := c.Recipients(ctx, to)
	// Replace the agent's empty-group error, whose text mentions the cp command.
	if f, ok := errors.AsType[*api.Fault](err); ok && f.Code == api.CodeEmptyGroup {
		empty := api.Failed(f.Code, api.NotDelivered, "request to "+display.Word(to.Node), "the group has no live member", api.Advise("see %s", api.Command("members")), f)
		empty.Denied, err = f.Denied, empty
	}
	return api.Audience{Nodes: r.Alive, Unreached: r.Unreached}, c.explainOldAgent(err, api.NotDelivered, "groups")
}

package inbox

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// deps holds the optional interfaces of an Inbox's mailbox and node.
type deps struct {
	sizeLimit        wiring.SizeLimited // if nil, no limit is reported to senders
	authorizer       wiring.Authorizer  // if nil, only the node's policy applies to topics
	senderAuthorizer senderAuthorizer   // if nil, only the node's policy applies to senders
	recorder         failureRecorder    // if nil, failures do not appear in the node's status report
	lingering        lingeringMailbox   // if nil, senders cannot poll or cancel running handlers
	groups           groupMailbox       // nil if groups are not supported
	node             wiring.Instanced   // nil if groups are not supported
}

func resolveDeps(m access.Mailbox, n Named) deps {
	var d deps
	d.sizeLimit, _ = wiring.Extension[wiring.SizeLimited](m)
	d.authorizer, _ = m.(wiring.Authorizer)
	d.senderAuthorizer, _ = wiring.Extension[senderAuthorizer](m)
	d.recorder, _ = wiring.Extension[failureRecorder](m)
	d.lingering, _ = wiring.Extension[lingeringMailbox](m)
	d.groups, _ = wiring.Extension[groupMailbox](m)
	d.node, _ = n.(wiring.Instanced)
	return d
}

type senderAuthorizer interface {
	AllowsSome(ctx context.Context, kind string) bool
}

type failureRecorder interface {
	wiring.ResultRecorder
	Failing() *failing.Table
}

type lingeringMailbox interface {
	Linger(wiring.Lingerer)
	RoundTrip(node string) time.Duration
}

type groupMailbox interface {
	Slots(group, topic string) *unicast.Slots
	ReserveSlots(topic string, l unicast.Limiter, start wiring.JobStarter)
}

var (
	_ senderAuthorizer = friend.Of(new(unicast.Messenger))
	_ failureRecorder  = friend.Of(new(unicast.Messenger))
	_ lingeringMailbox = friend.Of(new(unicast.Messenger))
	_ groupMailbox     = friend.Of(new(unicast.Messenger))
)

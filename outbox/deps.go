package outbox

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/failing"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// deps holds the optional interfaces of the Sender and Directory that were passed to Open.
type deps struct {
	mail      *unicast.Messenger   // nil: batches are sent one at a time; see messengerOf
	groups    *groups              // nil: groups are not supported
	headers   wiring.HeaderChecker // nil: every receiver is assumed to read headers
	sizeLimit wiring.SizeLimited   // nil: the largest reply is derived from Config.MaxMessage
}

func resolveDeps(s Sender, dir Directory) deps {
	d := deps{mail: messengerOf(s), groups: groupsOf(s, dir)}
	d.headers, _ = s.(wiring.HeaderChecker)
	d.sizeLimit, _ = s.(wiring.SizeLimited)
	return d
}

// messengerOf returns s if it is a Messenger. A type that only embeds one may have a RequestReserved
// of its own, which a pipeline would bypass.
func messengerOf(s Sender) *unicast.Messenger {
	m, _ := s.(*unicast.Messenger)
	return m
}

// groupSender is a Sender that finds the free members of a group.
type groupSender interface {
	Feed(cfg unicast.FeedConfig) *unicast.Feed
	RoundTrip(node string) time.Duration
	LastProgress(node string) time.Time
}

// groupsOf returns nil if s or d does not support groups.
func groupsOf(s Sender, d Directory) *groups {
	sender, feeds := s.(groupSender)
	directory, lists := d.(wiring.GroupWatcher)
	if !feeds || !lists {
		return nil
	}
	return &groups{sender, directory}
}

var (
	_ groupSender        = (*unicast.Messenger)(nil)
	_ wiring.SizeLimited = (*unicast.Messenger)(nil)
)

// inboxDeps holds the optional interfaces of an Inbox's mailbox and node.
type inboxDeps struct {
	sizeLimit        wiring.SizeLimited // nil: no limit is reported to senders
	authorizer       wiring.Authorizer  // nil: only the node's policy applies to topics
	senderAuthorizer senderAuthorizer   // nil: only the node's policy applies to senders
	recorder         failureRecorder    // nil: failures do not appear in the node's status report
	lingering        lingeringMailbox   // nil: senders cannot poll or cancel running handlers
	groups           groupMailbox       // nil: groups are not supported
	node             wiring.Instanced   // nil: groups are not supported
}

func resolveInboxDeps(m Mailbox, n Named) inboxDeps {
	var d inboxDeps
	d.sizeLimit, _ = m.(wiring.SizeLimited)
	d.authorizer, _ = m.(wiring.Authorizer)
	d.senderAuthorizer, _ = m.(senderAuthorizer)
	d.recorder, _ = m.(failureRecorder)
	d.lingering, _ = m.(lingeringMailbox)
	d.groups, _ = m.(groupMailbox)
	d.node, _ = n.(wiring.Instanced)
	return d
}

// senderAuthorizer is a Mailbox that knows whether its policy allows a sender to use any topic at all.
type senderAuthorizer interface {
	AllowsSome(ctx context.Context, kind string) bool
}

// failureRecorder is a Mailbox that collects policy rejections and failing jobs for the node's status report.
type failureRecorder interface {
	wiring.ResultRecorder
	Failing() *failing.Table
}

// lingeringMailbox is a Mailbox whose shutdown waits for an Inbox.
type lingeringMailbox interface {
	Linger(unicast.Lingerer)
	RoundTrip(node string) time.Duration
}

// groupMailbox is a Mailbox that receives the jobs of groups.
type groupMailbox interface {
	Slots(group, topic string) *unicast.Slots
	ReserveSlots(topic string, l unicast.Limiter)
}

var (
	_ senderAuthorizer = (*unicast.Messenger)(nil)
	_ failureRecorder  = (*unicast.Messenger)(nil)
	_ lingeringMailbox = (*unicast.Messenger)(nil)
	_ groupMailbox     = (*unicast.Messenger)(nil)
)

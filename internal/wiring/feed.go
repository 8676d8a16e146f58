package wiring

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/net/flush"
)

// A Feed distributes a backlog of jobs to the members of a group. Package unicast documents its methods.
type Feed interface {
	Offer(n, size int) int
	Why() error
	Close()
}

// A Claim allows the owner of a Feed to send one job to one member. Package unicast documents its methods.
type Claim interface {
	Member() string
	Send(ctx context.Context, topic string, body []byte, handlerTime time.Duration) ([]byte, error)
	Start(ctx context.Context, topic string, body []byte, then Completion, b *flush.Batch)
	Release()
	Final() bool
}

// FeedConfig configures a [Feed].
type FeedConfig struct {
	// The caller must validate these three names.
	Group    string // the destination group, such as "@workers"
	Topic    string // the application's topic, which determines the slots that a job uses on the member
	Reserved string // the reserved topic, whose function occupies a slot while it runs

	// Members, if not empty, lists the nodes to use instead of the group's members. The nodes
	// do not need to have entered Group.
	Members []string

	// Class, if set, allows the Feed to carry jobs whose topic differs from Topic. On each member, the topics of all
	// these jobs must share one set of slots. Feeds with the same Class must have the same Members.
	Class string

	// Avoid lists members that receive a job only if no other member can, or if all others have been busy for
	// 30 s.
	Avoid []string

	// NotAhead disables prefetching for stored jobs, so that members reserve only slots that are already
	// free. Jobs then wait on the sender instead of on a member that might crash. The cost is that a slot is
	// idle for one round trip after each job.
	NotAhead bool

	// Pull is called once for each offered job, when a member has been chosen for it. Calls run concurrently
	// on the Feed's goroutines.
	//
	// Pull should send the oldest job in the backlog with Claim.Send and then return promptly, because the
	// next job may be waiting for the goroutine. If Pull returns without sending a job, the member's slot is
	// released.
	Pull func(Claim)

	// PullStored replaces Pull if the caller persists each delivery attempt. Jobs are then pulled in batches, and only
	// after members have reserved slots for them. A job is not resent after a broken connection; the caller must ask
	// the member for the result instead.
	//
	// PullStored must call take once, and then Send, Start or Release on each Claim, which stays valid until then. A member
	// starts its jobs in the order in which their claims were taken. Calls run concurrently.
	PullStored func(take func() []Claim)
}

// JobOrigin describes how a job reached its handler.
type JobOrigin struct {
	Group     string
	RoundTrip time.Duration // to the sender, which measured it
}

// SentKey is the context key under which a Messenger tells a handler when its call was sent.
type SentKey struct{}

// SentAt returns the time, on this node's clock, from which the time to live of a handler's message counts. For a
// context that is not a handler's, it returns the current time.
func SentAt(ctx context.Context) time.Time {
	if sent, ok := ctx.Value(SentKey{}).(time.Time); ok {
		return sent
	}
	return time.Now()
}

// JobOriginKey is the context key under which a Messenger describes a job to its handler.
type JobOriginKey struct{}

// OriginOf returns the origin of a handler's message. It is zero if the message was not sent to a group.
func OriginOf(ctx context.Context) JobOrigin {
	origin, _ := ctx.Value(JobOriginKey{}).(JobOrigin)
	return origin
}

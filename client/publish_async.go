package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/text/display"
)

// PublishAsync is like [Client.Publish], but does not wait for the agent to confirm the message, which makes a loop of
// publishes far quicker. The message is sent at once and in order, and the caller may reuse body. Call [Client.Flush] or
// [Client.Shutdown] to learn whether the messages were published. [Acked] is not allowed.
//
// PublishAsync blocks while 2 MiB of messages are unconfirmed, which is how slow subscribers slow the publisher down. The
// messages of all topics share that limit and their order, whereas Publish waits only for those of its own topic. Like
// Flush, PublishAsync waits for as long as ctx allows and the agent responds. An error means that this message was not
// sent.
func (c *Client) PublishAsync(ctx context.Context, topic string, body []byte, opts ...CallOption) error {
	m := newOutgoing(api.KindPublish, "", topic, body)
	defer m.release()
	if err := m.prepare(opts); err != nil {
		return publicError(ctx, err)
	}
	if err := m.checkUnconfirmed(); err != nil {
		return publicError(ctx, withGoAdvice(err))
	}
	session := c.link.Current()
	if session == nil {
		err := c.call(ctx, api.NotDelivered, func(_ context.Context, connected *agentconn.SharedSession) error {
			session = connected
			return nil
		})
		if err != nil {
			return err
		}
	}
	return c.post(ctx, session, &m.Delivery)
}

// checkUnconfirmed makes the checks that Publish can leave to the agent.
func (m *outgoing) checkUnconfirmed() error {
	switch {
	case m.Acked:
		return m.rejected(errors.New("client.Acked waits for the subscribers, so use it with Publish"))
	case len(m.Body) > api.MaxMessage:
		return api.TooLarge("the body", fmt.Sprintf("%d bytes", len(m.Body)))
	case m.Topic == "" || m.Topic[0] == '$' || strings.TrimSpace(m.Topic) != m.Topic:
		return m.rejected(fmt.Errorf("the topic %q is empty, starts with $, or has whitespace around it", m.Topic))
	}
	if err := pattern.CheckNoWildcard(m.Topic); err != nil {
		return m.rejected(err)
	}
	return nil
}

// Flush waits until the agent has queued all messages of earlier [Client.PublishAsync] calls for their subscribers.
//
// If any have failed or may be lost since the previous Flush, for example because the agent restarted, the error counts
// them and gives the first cause. It matches [ErrUnknownOutcome]. Such failures are logged too.
func (c *Client) Flush(ctx context.Context) error {
	u := &c.unconfirmed
	u.mu.Lock()
	defer u.mu.Unlock()
	posted := u.posted
	if err := c.awaitUnconfirmedLocked(ctx, nil, api.Unknown, func() bool { return u.settled >= posted }); err != nil {
		return err
	}
	lost, cause := u.lost, u.firstLoss
	u.lost, u.firstLoss = 0, nil
	if lost == 0 {
		return nil
	}
	return lossError(lost, cause)
}

// unconfirmed tracks the messages of PublishAsync. While there are any, one goroutine has the agent confirm them, a batch
// at a time. The messages that are sent meanwhile form the next batch.
type unconfirmed struct {
	mu      sync.Mutex
	changed await.Notifier

	next            publishBatch
	bytes           int    // of next and the batch that is being confirmed
	posted, settled uint64 // numbers of messages, over all sessions

	lost      int // not yet reported by Flush
	firstLoss error
}

// A publishBatch is a range of a session's quiet messages.
type publishBatch struct {
	session      *agentconn.SharedSession // nil if the batch is empty
	first, count uint64
	bytes        int
}

func (c *Client) post(ctx context.Context, session *agentconn.SharedSession, d *api.Delivery) error {
	u := &c.unconfirmed
	u.mu.Lock()
	defer u.mu.Unlock()
	hasRoom := func() bool {
		return u.bytes < agentconn.MaxUnconfirmed && cmp.Or(u.next.session, session) == session
	}
	if err := c.awaitUnconfirmedLocked(ctx, c.accepting.Done(), api.NotDelivered, hasRoom); err != nil {
		return err
	}
	switch {
	case ctx.Err() != nil:
		return interrupted(ctx, api.NotDelivered)
	case c.accepting.Err() != nil:
		return errClosed(api.NotDelivered)
	case u.posted == u.settled:
		go c.confirm() // exits when all messages are settled, which Shutdown and Close wait for
	}
	number, size := session.Post(d, 0), len(d.Body)+frame.Overhead
	if u.next.session == nil {
		u.next = publishBatch{session: session, first: number}
	}
	u.next.count++
	u.next.bytes += size
	u.bytes += size
	u.posted++
	return nil
}

// awaitUnconfirmedLocked waits until isDone returns true. It fails with the given outcome if ctx is done, the channel
// closed is closed, or the agent is frozen. It releases the lock while it waits.
func (c *Client) awaitUnconfirmedLocked(ctx context.Context, closed <-chan struct{}, outcome string, isDone func() bool) error {
	if isDone() {
		return nil
	}
	waiting := ctx
	if session := c.link.Current(); session != nil {
		var stop func()
		waiting, stop = session.UnlessFrozen(ctx, c.timeout)
		defer stop()
	}
	switch u := &c.unconfirmed; {
	case u.changed.Await(&u.mu, waiting.Done(), closed, isDone):
		return nil
	case ctx.Err() != nil:
		return interrupted(ctx, outcome)
	case waiting.Err() != nil:
		return publicError(ctx, c.agent.Frozen(outcome))
	}
	return errClosed(outcome)
}

func (c *Client) confirm() {
	u := &c.unconfirmed
	u.mu.Lock()
	defer u.mu.Unlock()
	for u.settled < u.posted {
		b := u.next
		u.next = publishBatch{}
		u.changed.Notify()
		u.mu.Unlock()
		lost, cause := c.confirmBatch(b)
		u.mu.Lock()
		u.bytes -= b.bytes
		u.settled += b.count
		u.lost, u.firstLoss = u.lost+lost, cmp.Or(u.firstLoss, cause)
	}
	u.changed.Notify()
}

// confirmBatch returns the number of messages that have failed or may be lost, and the first cause.
func (c *Client) confirmBatch(b publishBatch) (lost int, cause error) {
	faults, err := b.session.Confirm(context.Background(), b.first, b.first+b.count-1) // fails when the session closes
	switch {
	case err != nil:
		lost, cause = int(b.count), c.callError(context.Background(), err)
	case len(faults) > 0:
		lost, cause = len(faults), publicError(context.Background(), faults[slices.Min(slices.Collect(maps.Keys(faults)))])
	default:
		return 0, nil
	}
	c.quiet.Warn("Parley messages from PublishAsync may be lost", "messages", lost, "err", cause)
	return lost, cause
}

func lossError(lost int, cause error) error {
	first := cause.(*Error)
	text := fmt.Sprintf("%s from PublishAsync may be lost (%s); the first cause: %s", display.Count(lost, "message"), api.Unknown, first.Message)
	e := newError(api.Code(first.Code), api.Unknown, text, first.cause)
	e.isDenied = first.isDenied
	return e
}

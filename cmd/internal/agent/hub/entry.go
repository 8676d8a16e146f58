package hub

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Handle delivers a send, a request or a push to a group, and waits for the result.
func (h *Hub) Handle(ctx context.Context, m unicast.Message) ([]byte, error) {
	caller, isQuery := wiring.CallerOf(ctx)
	msg := newMessage(caller, fromMailbox(&m))
	if isQuery {
		msg.isQuery, msg.Deadline = true, time.Time{} // a client would stop its handler at the deadline
	}
	r := h.deliver(msg)
	return r.reply, r.err
}

// Take delivers a push or an Accepted send, preserving its sender's order. It blocks only while the listeners' queues
// are full, which applies backpressure to that sender.
func (h *Hub) Take(ctx context.Context, um unicast.Message, done wiring.HandoffDone) {
	m := newMessage(context.Background(), fromMailbox(&um))
	m.lane = laneKey{kind: m.Kind, from: m.From, plain: m.Plain}
	if m.Plain {
		m.lane.from = m.Remote
	}
	m.done = func(r result) { done(r.err) }
	h.mu.Lock()
	defer h.unlock(nil)
	if err := h.awaitCapacityLocked(ctx, m); err != nil {
		h.turnAwayLocked(m, err)
		return
	}
	h.acceptLocked(m)
}

func (h *Hub) HandleBroadcast(ctx context.Context, m broadcast.Message) error {
	done := make(chan error, 1)
	h.TakeBroadcast(ctx, m, func(err error) { done <- err })
	return <-done
}

// TakeBroadcast delivers a broadcast, preserving the order of its sender's broadcasts of that kind. If the listeners'
// queues are full, it rejects the broadcast, because waiting would block broadcasts for other listeners.
func (h *Hub) TakeBroadcast(ctx context.Context, b broadcast.Message, done wiring.HandoffDone) {
	m := newMessage(ctx, api.Message{
		Time: time.Now(), Kind: api.KindBroadcast, ID: b.ID.String(), From: b.From, Proven: b.Proven, Topic: b.Topic, Body: b.Body, Headers: b.Headers,
	})
	m.lane = laneKey{kind: m.Kind, from: m.From, reliable: b.Reliable}
	h.mu.Lock()
	defer h.unlock(nil)
	unwatch := context.AfterFunc(ctx, func() { h.giveUp(m) })
	m.done = func(r result) {
		unwatch()
		if m.acknowledged && (errors.Is(r.err, unicast.ErrBusy) || r.err == errListenerGone) {
			r.err = fmt.Errorf("%w: %w", wiring.ErrMissed, r.err)
		}
		done(r.err)
	}
	if len(h.fullQueuesLocked(m)) > 0 {
		h.turnAwayLocked(m, errLagging)
	} else {
		h.acceptLocked(m)
	}
}

// NoteMissed tells the listeners that the node has missed broadcasts. It tells all of them, because the topics are
// unknown.
func (h *Hub) NoteMissed(count int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for l := range h.index.all() {
		l.lost += count
		l.signal()
	}
}

// turnAwayLocked fails m, which does not fit into the queues of its listeners. If its sender will not learn of that,
// the listeners are told. The notice waits for a listener's next answer, so that a flood does not cause one per message.
func (h *Hub) turnAwayLocked(m *message, err error) {
	if m.acknowledged {
		h.showLocked(m)
		for _, l := range h.fullQueuesLocked(m) {
			l.lost++
		}
	}
	h.settleLocked(m, result{err: err})
}

// HandleOutbox delivers a message from an outbox. Listeners work outside the transaction, so they may see a message
// twice; the duplicate has the same ID.
//
// A failure uses up an attempt only if a listener's handler ran the message. A "not now" answer or a shutdown does not
// use one up. If no listener received the message, the error matches outbox.ErrNotNow, and the message waits in the
// sender's outbox.
func (h *Hub) HandleOutbox(ctx context.Context, tx *outbox.Tx, om outbox.Message) error {
	m := newMessage(ctx, api.Message{
		Time: time.Now(), Kind: api.KindOutbox, ID: om.ID, From: om.From, Proven: h.proven, Topic: om.Topic, Body: om.Body, Headers: om.Headers, Group: om.Group,
		Attempt: om.Attempt, WantsResult: om.WantsResult, Expires: timeout.WaitLimit(ctx),
	})
	if om.JobID != (outbox.ID{}) {
		m.JobID = om.JobID.String()
	}
	if pause := h.timeToAwaitHolder(m); pause > 0 {
		timeout.SetRemote(ctx, true) // the client that is running the job may be about to reconnect
		await.Sleep(ctx, pause)      // deliver handles a cancelled ctx
	}
	if ctx.Err() == nil {
		timeout.SetRemote(ctx, h.isOrphan(m.ID))
	}
	r := h.deliver(m)
	switch {
	case r.err == nil:
		h.forgetShown(m)
		if om.WantsResult && r.isResult {
			tx.SetResult(r.reply)
		}
	case errors.Is(r.err, outbox.ErrNotNow):
	// ErrStopping does not postpone a group job that has started, because its sender must learn of the attempt.
	case !r.attempted || errors.Is(r.err, ErrStopping) && m.Group == "":
		return fmt.Errorf("%w: %w", outbox.ErrNotNow, r.err)
	case r.cutoff == byCrash:
		return wiring.CrashError{Err: r.err}
	case r.cutoff == byShutdown:
		return fmt.Errorf("%w: %w", unicast.ErrNoResult, wiring.ErrInterrupted)
	case r.cutoff == byStopOrder:
		return fmt.Errorf("%w: %w", unicast.ErrNoResult, r.err)
	}
	return r.err
}

func (h *Hub) deliver(m *message) result {
	done := make(chan result, 1)
	m.done = func(r result) { done <- r }
	h.mu.Lock()
	h.acceptLocked(m)
	h.unlock(nil)
	select {
	case r := <-done:
		return r
	case <-m.ctx.Done():
	}
	h.giveUp(m)
	return <-done
}

func newMessage(ctx context.Context, m api.Message) *message {
	// A send or broadcast without a deadline was sent as Accepted or by gossip, so its sender is not waiting.
	deadline, awaited := ctx.Deadline()
	acknowledged := m.Kind == api.KindPush || !awaited && (m.Kind == api.KindSend || m.Kind == api.KindBroadcast)
	if !acknowledged && m.Kind != api.KindOutbox {
		m.Deadline = deadline
	}
	return &message{Message: m, ctx: ctx, acknowledged: acknowledged, lane: laneKey{plain: m.Plain}}
}

func fromMailbox(m *unicast.Message) api.Message {
	msg := api.Message{
		Time: time.Now(), Kind: kindName(m.Kind), ID: m.ID.String(), From: m.From, Proven: m.Proven,
		Topic: m.Topic, Body: m.Body, Headers: m.Headers, Plain: m.Plain, Group: m.Group, Expires: m.Expires,
	}
	if m.Remote != nil {
		msg.Remote = m.Remote.String()
	}
	return msg
}

func kindName(k codec.Kind) string {
	switch k {
	case codec.KindPush:
		return api.KindPush
	case codec.KindRequest:
		return api.KindRequest
	}
	return api.KindSend
}

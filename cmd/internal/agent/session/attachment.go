package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// reconnectTimeout is how long stored jobs wait for a remote client to reconnect. Jobs do not wait for a local client,
// whose socket closes only when the process exits.
const reconnectTimeout = 10 * time.Second

// Limits on a listener's resume and held fields, in bytes.
const (
	minSecret = 16
	maxID     = 256 // for the secret and for each job ID
)

// An attachment is a long-lived operation of a session. For a listener or subscription, it is the api.Sink for the
// messages. A query and a map's list, watch or hold are also attachments, but have no listener ID.
type attachment struct {
	*session
	ref    frame.Ref
	cancel context.CancelCauseFunc
	life   context.Context // cancelled by cancel; set only for a listener or subscription

	confirmsItself bool                   // the client does not answer: a message is handled once it is queued
	listenerID     atomic.Pointer[string] // the hub's ID; set once attached
	isAnnounced    atomic.Bool            // the "attached" frame has been queued

	entries *entryWindow // set only for a list or watch
	query   *query       // set only for a query

	hasOwnLimit bool // a hold or query, which does not count toward frame.MaxAttachments
}

type attachments struct {
	mu        sync.Mutex
	byRef     map[frame.Ref]*attachment
	uncounted int // those with hasOwnLimit
}

func (s *session) attach(f *frame.FromClient) error {
	opts, isSubscription := f.Listener, f.Type == frame.TypeSubscribe
	if err := checkAttachment(&opts, isSubscription); err != nil {
		return err
	}
	if s.greeted && f.Ref.IsZero() {
		return usage("a frame of type %s requires a ref, which identifies its messages", f.Type)
	}
	opts.NoAnswers = !s.greeted && !isSubscription && !opts.Answer
	ctx, cancel := context.WithCancelCause(s.ctx)
	a := &attachment{session: s, ref: f.Ref, cancel: cancel, life: ctx, confirmsItself: opts.NoAnswers}
	if err := s.attachments.add(a); err != nil {
		cancel(nil)
		return err
	}
	s.wantHeartbeat()
	if opts.Answer && !isSubscription && !s.forCommand { // a command reports its own timeout, which may be none
		opts.Timeout = cmp.Or(opts.Timeout, s.HandlerTimeout)
	}
	if !s.IsLocal {
		opts.IsRemote, opts.ReturnTime = true, reconnectTimeout
	}
	if opts.Answer {
		s.holder.hasJobs.Store(true)
	}
	opts.Sink, opts.Process, opts.Lanes = a, s, s.keepsLanes
	open := s.Agent.Listen
	if isSubscription {
		open = s.Agent.Subscribe
	}
	events := open(ctx, opts)
	go func() { // stopped by ctx; counted in s.work
		defer s.work.done()
		var failure error
		for ev, err := range events {
			failure = err
			if err != nil || ev.Type == api.ListenerEnd || !a.Put(ctx, ev) {
				break
			}
		}
		if failure == nil && ctx.Err() != nil {
			failure = context.Cause(ctx)
		}
		cancel(nil)
		a.finish(failure)
	}()
	return nil
}

func checkAttachment(o *api.ListenOptions, isSubscription bool) error {
	hasGroup := len(o.Groups) > 0
	switch {
	case o.Slots < 0 || o.Slots > api.MaxSlots:
		return usage("slots is %d; use 1 to %d", o.Slots, api.MaxSlots)
	case o.Limit < 0:
		return usage("limit is %d; omit it for no limit", o.Limit)
	case isSubscription && len(o.Topics) == 0:
		return usage(`a subscription requires a topic, or a pattern such as "orders.*"`)
	case isSubscription && o.Slots > 1 && !hasGroup:
		return usage("slots requires a group: other subscriptions get their messages in order, one at a time")
	case isSubscription:
		o.Answer = o.Answer || hasGroup
		return nil
	case o.Watch && (o.Answer || hasGroup):
		return usage("a listener that only watches cannot answer or enter groups; omit watch, or the other fields")
	case o.Slots > 0 && !o.Answer:
		return usage("slots requires answer: other listeners get copies of all messages")
	case o.Timeout > 0 && !o.Answer:
		return usage("timeout requires answer: other listeners get copies, which have no time limit")
	case o.Resume != "" && (!o.Answer || len(o.Resume) < minSecret || len(o.Resume) > maxID):
		return usage("resume requires answer, and must be a random string of %d to %d bytes", minSecret, maxID)
	case o.Held != nil && o.Resume == "", len(o.Held) > frame.MaxHeld, slices.ContainsFunc(o.Held, func(id string) bool { return len(id) > maxID }):
		return usage("held requires resume, and can list up to %d IDs of stored messages", frame.MaxHeld)
	}
	return api.CheckTopics(o.Topics)
}

func (as *attachments) add(a *attachment) error {
	as.mu.Lock()
	defer as.mu.Unlock()
	switch {
	case !a.greeted && len(as.byRef) > 0:
		return usage("this connection already has a listener; to use several, start the connection with hello")
	case as.byRef[a.key(a.ref)] != nil:
		return usage("the ref %s belongs to another listener, subscription, watch or query", a.ref)
	case !a.hasOwnLimit && len(as.byRef)-as.uncounted >= frame.MaxAttachments:
		return busy("this connection has %d listeners, subscriptions and watches; cancel one, or use patterns", frame.MaxAttachments)
	}
	if err := a.work.begin(); err != nil {
		return err
	}
	if as.byRef == nil {
		as.byRef = make(map[frame.Ref]*attachment)
	}
	as.byRef[a.key(a.ref)] = a
	if a.hasOwnLimit {
		as.uncounted++
	}
	return nil
}

func (as *attachments) remove(a *attachment) {
	as.mu.Lock()
	defer as.mu.Unlock()
	delete(as.byRef, a.key(a.ref))
	if a.hasOwnLimit {
		as.uncounted--
	}
}

// key maps every ref to the same key in a session without hello, which has at most one attachment.
func (s *session) key(ref frame.Ref) frame.Ref {
	if !s.greeted {
		return frame.Ref{}
	}
	return ref
}

func (s *session) find(ref frame.Ref) *attachment {
	s.attachments.mu.Lock()
	defer s.attachments.mu.Unlock()
	return s.attachments.byRef[s.key(ref)]
}

// findAttached returns the attachment of ref and its listener ID, or nil if it has finished or is not attached yet.
func (s *session) findAttached(ref frame.Ref) (a *attachment, id string) {
	a = s.find(ref)
	if a != nil {
		if id := a.listenerID.Load(); id != nil {
			return a, *id
		}
	}
	return nil, ""
}

func (as *attachments) listenerIDs() (ids []string) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for _, a := range as.byRef {
		if id := a.listenerID.Load(); id != nil {
			ids = append(ids, *id)
		}
	}
	return ids
}

func (as *attachments) endAll(why error) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for _, a := range as.byRef {
		a.cancel(why)
	}
}

// finish sends the last frame of a. err is nil if a has reached its limit or was drained.
func (a *attachment) finish(err error) {
	wasAnnounced := a.isAnnounced.Swap(false)
	last := frame.FromAgent{Type: frame.TypeEnd, Ref: a.ref}
	isRefused := err != nil && err != api.ErrListenerCancelled && !wasAnnounced
	if err != nil && err != api.ErrListenerCancelled {
		last.Error = a.fault(err, false)
	}
	switch {
	case isRefused:
		last.Type, last.WindowFull = frame.TypeFault, errors.Is(err, errWindowFull)
	case last.Error != nil && !a.greeted:
		last.Type, last.Ref = frame.TypeFault, frame.Ref{}
	}
	a.attachments.remove(a)
	if err != context.Canceled { // Canceled means that the whole session is closing
		a.send(last)
	}
}

func (a *attachment) Offer(seq uint64, m *api.Message, b *flush.Batch) bool {
	if a.confirmsItself || a.life.Err() != nil { // check life here, because the hub learns of a cancellation late
		return false
	}
	if a.needsReservation(m.Body) || !a.out.lockIfSpace(messageBacklog) || !a.queueLocked(seq, a.forClient(m)) {
		return false
	}
	if b == nil {
		a.out.unlockAndFlushSoon()
		return true
	}
	a.out.unlock()
	b.Add(a.out)
	return true
}

func (a *attachment) Put(ctx context.Context, ev api.ListenerEvent) bool {
	if ev.Type != api.ListenerMessage {
		return a.putNote(ctx, ev)
	}
	if !a.queueWhenSpace(ctx, ev.Seq, a.forClient(ev.Message)) {
		return false
	}
	if ev.Message.ID == "" { // a streamed message, so more are likely to follow
		a.out.unlockAndFlushSoon()
		return true
	}
	a.out.unlock()
	a.out.Flush()
	if !a.confirmsItself {
		return true
	}
	if a.out.awaitSpace(1) != nil {
		return false
	}
	_ = a.Agent.Answer(ctx, *a.listenerID.Load(), ev.Seq, api.Answer{}) // a local Answer never fails
	return true
}

// forClient returns m without its expiry if the client is remote, because its clock may differ from the agent's, or if
// the client cannot answer.
func (a *attachment) forClient(m *api.Message) *api.Message {
	if !m.Expires.IsZero() && (!a.IsLocal || a.confirmsItself) {
		m = new(*m)
		m.Expires = time.Time{}
	}
	return m
}

// queueWhenSpace waits for space in the output and queues m. On success, it leaves the output locked.
func (a *attachment) queueWhenSpace(ctx context.Context, seq uint64, m *api.Message) bool {
	if a.out.lockWhenSpace(ctx, messageBacklog) != nil {
		return false
	}
	if a.needsReservation(m.Body) {
		a.out.unlockAndFlushSoon()
		return a.queueLarge(ctx, seq, *m)
	}
	return a.queueLocked(seq, m)
}

// queueLocked appends a message. If a has finished, it unlocks the output and returns false instead.
func (a *attachment) queueLocked(seq uint64, m *api.Message) bool {
	if !a.isAnnounced.Load() { // checked under the lock, so that no message follows "end"
		a.out.unlock()
		return false
	}
	a.out.buf = frame.AppendMessage(a.out.buf, a.ref, seq, m, a.raw)
	return true
}

func (a *attachment) AwaitWritten(ctx context.Context) bool { return a.out.awaitWritten(ctx) }

func (a *attachment) AnswersMarks() bool { return a.answersMarks }

func (a *attachment) putNote(ctx context.Context, ev api.ListenerEvent) bool {
	if a.out.lockWhenSpace(ctx, readBacklog) != nil {
		return false
	}
	defer a.out.Flush()
	defer a.out.unlock()
	if ev.Type == api.ListenerAttached {
		a.listenerID.Store(&ev.ListenerID)
		a.isAnnounced.Store(true)
	}
	if !a.isAnnounced.Load() {
		return false
	}
	a.Lost(ev.Lost)
	note := frame.FromAgent{Type: ev.Type, Ref: a.ref, Node: ev.Agent, Warning: ev.Warning, Seq: ev.Seq, Reason: ev.Reason, Lost: ev.Lost}
	a.out.buf = note.Append(a.out.buf)
	return true
}

// answer passes the client's answer to the agent. In a session that began with hello, an answer for a finished
// listener is ignored as late.
func (s *session) answer(f *frame.FromClient) error {
	a, id := s.findAttached(f.Ref)
	switch {
	case s.greeted && f.Ref.IsZero():
		return usage("an answer requires the ref and the seq of its message")
	case !s.greeted && (a == nil || a.confirmsItself):
		return usage("this connection gets no messages to answer; send a listen frame with answer first")
	case f.Seq == 0:
		return usage("an answer requires the seq of its message")
	case f.Answer.Err == "" && (f.Answer.Verdict == api.NotNow || f.Answer.Verdict == api.Never):
		return usage("not_now and never require an error that gives the reason")
	case f.Answer.Delay > 0 && f.Answer.Verdict != api.NotNow, f.Answer.Delay > api.MaxDelay:
		return usage("delay requires not_now, and can be at most 10 years")
	case a == nil:
		s.noteConsumed(f.Ref)
		return nil
	}
	answer := f.Answer
	answer.Reply, answer.Err = f.Body, answer.Err[:min(len(answer.Err), api.MaxReason)]
	// Without "results" in its hello, a client may drop its handler's reply, so an empty body is not a result.
	if !s.givesResults && len(f.Body) == 0 {
		answer.NoResult = true
	}
	if s.FastPath != nil {
		end := s.FastPath.ProlongHandler()
		if end != nil { // during a shutdown, keep accepting messages until the handler's queued pushes and publishes are sent
			s.lanes.afterFlush(new(frame.FromClient), end)
		}
		s.FastPath.AnswerNow(id, f.Seq, answer, &s.batch)
		return nil
	}
	answer.Reply = bytes.Clone(answer.Reply)
	return s.Agent.Answer(s.ctx, id, f.Seq, answer)
}

// noteConsumed passes an answer to the flow control of a list, watch or query.
func (s *session) noteConsumed(ref frame.Ref) {
	switch a := s.find(ref); {
	case a == nil:
	case a.entries != nil:
		a.entries.noteAnswer()
	case a.query != nil:
		a.query.noteAnswer()
	}
}

// failAnswer fails the message whose answer was rejected, because the client will not answer again. It does nothing in
// a session without hello, where the client may retry the answer.
func (s *session) failAnswer(f *frame.FromClient, why error) {
	if a, id := s.findAttached(f.Ref); a != nil && s.greeted && f.Seq != 0 {
		failure := api.Answer{Err: "its answer was rejected: " + why.Error()}
		if fault, ok := errors.AsType[*api.Fault](why); ok && fault.Code == api.CodeTooLarge {
			failure.Err = "its reply exceeds the message size limit" // the fault's own outcome would mislead the sender
			failure.Oversize = f.Answer.Err == ""
		}
		_ = s.Agent.Answer(s.ctx, id, f.Seq, failure) // a local Answer never fails
	}
}

func (s *session) report(f *frame.FromClient) error {
	a, id := s.findAttached(f.Ref)
	if a == nil || f.Report == nil {
		return nil
	}
	return s.Agent.Report(s.ctx, id, *f.Report)
}

// drain closes a listener or subscription after the messages that it has accepted, or a query after its running requests.
func (s *session) drain(ref frame.Ref, how api.Answer) error {
	if a, id := s.findAttached(ref); a != nil {
		return s.Agent.Answer(s.ctx, id, api.SeqDrain, how)
	}
	switch a := s.find(ref); {
	case a == nil:
	case a.query != nil:
		a.query.stopStarting()
	default:
		return usage("drain is valid only after attached, and not for maps; use cancel to stop immediately")
	}
	return nil
}

func (s *session) cancelAttachment(ref frame.Ref) {
	switch a := s.find(ref); {
	case a == nil || a.ref != ref:
	case a.query != nil:
		a.cancel(errQueryCanceled)
	default:
		a.cancel(api.ErrListenerCancelled)
	}
}

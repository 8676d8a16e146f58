package client

import (
	"context"
	"errors"
	"iter"
	"sync/atomic"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/frame"
)

// Receiver runs one listener or subscription over a session. With an agent that has no sessions it makes
// a request for each answer and report, as Client does. Its methods may be called concurrently.
//
// Its records differ from those of a Client:
//   - An api.RecordIdle comes before each wait for the agent.
//   - A message without a Seq needs no answer.
//   - Without opts.Answer, a message is valid only until the next record.
type Receiver struct {
	client   *Client
	attached atomic.Pointer[attachment] // nil with an agent that has no sessions
}

// Receiver returns a new Receiver.
func (c *Client) Receiver() *Receiver { return &Receiver{client: c} }

// Listen attaches a listener and yields its records until ctx ends.
func (r *Receiver) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return r.records(ctx, frame.TypeListen, opts)
}

// Subscribe yields the records of a subscription until ctx ends. Without a group it
// may have several patterns. A message that matches more than one of them comes once.
func (r *Receiver) Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return r.records(ctx, frame.TypeSubscribe, opts)
}

// Answer acknowledges or fails message seq. A session does not confirm that: if it breaks, its records end.
func (r *Receiver) Answer(ctx context.Context, session string, seq uint64, answer api.Answer) error {
	a := r.attached.Load()
	if a == nil {
		return r.client.Answer(ctx, session, seq, answer)
	}
	a.answer(seq, answer)
	return nil
}

// Report changes the slots and the state of the listener.
func (r *Receiver) Report(ctx context.Context, session string, report api.ListenerReport) error {
	a := r.attached.Load()
	if a == nil {
		return r.client.Report(ctx, session, report)
	}
	a.session.send(&frame.Client{Type: frame.TypeReport, Ref: attachmentRef, Report: &report})
	return nil
}

// brokenOff is the warning for a stream without its last frame. No count fits into a connection that is full.
const brokenOff = "messages may have been missed: the agent exited before this subscriber had read them all; after a graceful shutdown, the agent's last log line gives the count"

func (r *Receiver) records(ctx context.Context, kind string, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return func(yield func(api.Record, error) bool) {
		s, err := r.client.openSession(ctx)
		switch {
		case err == ErrNoSessions:
			r.releasedRecords(ctx, kind, opts, yield)
			return
		case err == nil:
			a := attach(s, kind, opts)
			r.attached.Store(a)
			err = a.run(ctx, func(rec api.Record) bool { return yield(rec, nil) })
			isBrokenOff := err != nil && a.isAttached && !errors.As(err, new(*api.Fault))
			if isBrokenOff && kind == frame.TypeSubscribe && !opts.Answer && !yield(api.Record{Type: api.RecordWarning, Warning: brokenOff}, nil) {
				return
			}
		}
		if err == nil || ctx.Err() != nil {
			return
		}
		f, ok := errors.AsType[*api.Fault](err)
		if !ok {
			f = r.client.ended(err)
		}
		if hasSeveralPatterns(kind, opts) && rejectsTopicsField(f) {
			f = r.onePatternFault()
		}
		yield(api.Record{}, f)
	}
}

func (r *Receiver) releasedRecords(ctx context.Context, kind string, opts api.ListenOptions, yield func(api.Record, error) bool) {
	records := r.client.Listen
	if kind == frame.TypeSubscribe {
		records = r.client.Subscribe
	}
	if hasSeveralPatterns(kind, opts) {
		yield(api.Record{}, r.onePatternFault())
		return
	}
	for rec, err := range records(ctx, opts) {
		if !yield(rec, err) || err != nil || !yield(api.Record{Type: api.RecordIdle}, nil) {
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

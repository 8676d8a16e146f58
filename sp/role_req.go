package sp

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/culprit"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// Requester load-balances requests across its connections according to Config.Balance (SP REQ). It does not
// implement the protocol's timed resending. It is safe for concurrent use.
type Requester struct {
	*Socket
	rotation rotation
}

// RequestOption modifies one request.
type RequestOption struct{ resends int }

// Idempotent declares that a request is safe to handle twice. If its connection is lost, the request is
// retried on another connection, ahead of later requests. It is retried only once, so that a request that
// crashes its provider cannot bring down all providers.
func Idempotent() RequestOption { return Resend(1) }

// Resend is like [Idempotent], but allows up to n retries.
func Resend(n int) RequestOption { return RequestOption{resends: n} }

// maxDeclines is how many times, per connection, a request may be declined. After that, the request waits in a
// provider's queue, so that other requesters cannot starve it.
const maxDeclines = 6

// maxCuts is how many connections may close in the middle of one request before it fails. The request may be what
// closes them, and each loss also fails the other requests on that connection.
const maxCuts = 5

// NewRequester returns a Requester with no connections. It fails if cfg is invalid.
func NewRequester(cfg Config) (*Requester, error) {
	r := &Requester{}
	s, err := newSocket(role{
		info: wire.Req, maxHeader: wire.WordSize, backPressure: true,
		shutdown: r.Shutdown, onShutdown: r.rotation.close,
		onConnect: func(l *link) {
			c := clientOf(l)
			l.member = &member{l: l, c: c, req: newRequestConn(c)}
			l.member.req.unannounced = true
			l.member.req.onCapacity = func(n int) { r.rotation.setLimit(l.member, n) }
			r.rotation.add(l.member)
		},
		read:         func(l *link, _ *reading) bool { l.member.req.read(); return true },
		beforeRetire: r.retire,
		onDisconnect: func(l *link) {
			l.member.c.markEnded()
			r.rotation.remove(l.member)
		},
	}, cfg)
	if err != nil {
		return nil, err
	}
	r.Socket = s
	r.rotation.s, r.rotation.by, r.rotation.limit = s, s.cfg.Balance, s.cfg.InFlight
	return r, nil
}

func (r *Requester) retire(_ context.Context, l *link) {
	m := l.member
	r.rotation.remove(m)
	_ = r.rotation.await(l.ctx, func() bool { return m.load == 0 })
}

// Request sends body to one provider and returns the reply, which the caller owns. It blocks while there is no
// provider or all providers are busy, and blocked callers proceed in order. There is no default timeout, so
// ctx should have a deadline.
//
// A request that was declined or not completely written moves to another connection. A request that may have
// been handled is retried only if it is [Idempotent]. An error matches one of the following:
//   - ErrNotSent: the request is safe to retry. The cause is ErrTooLarge, the context's error, ErrClosed or, after
//     five connections have closed in the middle of the request, the last connection's error.
//   - ErrConnectionLost: a provider may have handled the request. If ctx or Close prevented a retry, the error
//     also matches that cause.
//   - ErrPanicked: the handler panicked. The request is not retried.
//   - Only the context's cause: the provider may still handle the request, but its reply will be dropped.
func (r *Requester) Request(ctx context.Context, body []byte, opts ...RequestOption) ([]byte, error) {
	x := Exchange{Body: body}
	err := r.Do(ctx, &x, opts...)
	return x.Reply, err
}

// Do is like Request, but uses the buffers in x, which it does not retain. On error, x.Reply is unchanged.
func (r *Requester) Do(ctx context.Context, x *Exchange, opts ...RequestOption) error {
	resends := 0
	for _, o := range opts {
		resends = max(resends, o.resends)
	}
	if err := r.stats.checkSize(len(x.Head)+len(x.Body), r.cfg.MaxMessage); err != nil {
		return r.failed(nil, err)
	}
	if ctx.Err() != nil {
		return r.failed(nil, notSent(await.Cause(ctx)))
	}
	var lost error // the error of an earlier attempt that the peer may have received
	var ticket uint64
	declined, losses, counted, cuts := 0, 0, 0, 0
	for {
		m, err := r.rotation.take(ctx, x.Deadline, 1, &ticket)
		if err != nil {
			return r.failed(nil, r.waitError(err, lost))
		}
		if counted < losses {
			counted++
			r.stats.resent.Add(1)
		}
		kind := plainRequest
		if declined == 0 || declined < maxDeclines*r.rotation.count() {
			kind = declinableRequest
		}
		_, err = m.req.do(ctx, x, kind, 0)
		r.rotation.unload(m, 1)
		unsent := errors.Is(err, ErrNotSent)
		switch {
		case err == nil:
			return nil
		case err == errDeclined:
			declined++
			continue
		case unsent && isLate(ctx, err):
			if lost != nil {
				err = notResent(lost, await.Cause(ctx))
			}
			return r.failed(m, err)
		case unsent && m.mayHaveCut(x):
			cuts++
			if cuts == maxCuts && lost != nil {
				return r.failed(m, notResent(lost, culprit.Err))
			} else if cuts == maxCuts {
				return r.failed(m, fmt.Errorf("%w; %w", err, culprit.Err))
			}
		case unsent:
		case resends > 0 && errors.Is(err, ErrConnectionLost):
			if losses++; losses > resends {
				return r.failed(m, fmt.Errorf("%w; not sent again: it was lost %d times and may be crashing its providers", err, losses))
			}
			lost = fmt.Errorf("%s: %w", m.c.url, err)
		default:
			return r.failed(m, err)
		}
		r.rotation.remove(m) // its connection is closed or closing
	}
}

// mayHaveCut reports whether the connection closed in the middle of a request, and that request may be x.
func (m *member) mayHaveCut(x *Exchange) bool {
	written, end := m.l.out.Offsets()
	messages, bytes := m.l.out.Pending()
	partial := bytes + messages*wire.LengthSize - int(end-written)
	return 0 < partial && partial < len(x.Head)+len(x.Body)
}

func isLate(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded)
}

// waitError adds to cause the reason why no connection could accept the request. lost is the error of an earlier
// attempt, or nil.
func (r *Requester) waitError(cause, lost error) error {
	switch n := r.rotation.count(); {
	case n == 0 || errors.Is(cause, ErrClosed):
		cause = r.unconnected(cause)
	case r.rotation.isLimited():
		cause = fmt.Errorf("%w: every provider is busy (%d connected)", cause, n)
	default:
		cause = fmt.Errorf("%w: %d requests are outstanding on each of %d connections", cause, r.cfg.InFlight, n)
	}
	if lost != nil {
		return notResent(lost, cause)
	}
	return notSent(cause)
}

// notResent returns the error for a request that was lost and could not be resent. It does not match ErrNotSent.
func notResent(lost, cause error) error {
	return fmt.Errorf("%w; not sent again: %w", lost, cause)
}

func (s *Socket) unconnected(cause error) error {
	if errors.Is(cause, ErrClosed) {
		return cause
	}
	why := s.missingReason()
	if why == "" {
		why = " (no connection)"
	}
	return fmt.Errorf("%w%s", cause, why)
}

func (r *Requester) failed(m *member, err error) error {
	whom := r.label()
	if m != nil {
		whom = m.c.url
	}
	return callError("request to", whom, err)
}

// Shutdown fails new and queued requests with ErrClosed, waits for outstanding replies and closes the socket.
// If ctx is done first, it closes the socket immediately. The error then matches the context's cause and
// reports the number of outstanding requests.
func (r *Requester) Shutdown(ctx context.Context) error {
	r.beginShutdown()
	left := 0
	err := r.rotation.await(ctx, func() bool { left = r.rotation.total; return left == 0 })
	_ = r.Close()
	if err != nil {
		return callError("shutdown of requester of", r.label(), fmt.Errorf("%d requests outstanding: %w", left, err))
	}
	return nil
}

// Stats returns the counters.
func (r *Requester) Stats() Stats {
	st := r.Socket.Stats()
	r.rotation.mu.Lock()
	defer r.rotation.mu.Unlock()
	st.Handling = r.rotation.total
	return st
}

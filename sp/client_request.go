package sp

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/sp/internal/queue"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// RequestConn sends requests to one peer over a single connection (SP REQ). It does not implement the
// protocol's automatic resending, so each request is written at most once. It is safe for concurrent use.
//
// A RequestConn does not reconnect. When the connection is lost, Done is closed and every call fails. The
// owner must then close it and dial a new one. A [Requester] does this automatically, for any number of
// connections.
type RequestConn struct {
	c *client

	mu       sync.Mutex
	ended    atomic.Bool // set with mu held
	lastID   uint32
	calls    []*pendingCall // outstanding calls, indexed by ID modulo len(calls), which is a power of two
	inFlight int
	waiters  queue.Queue[struct{}] // callers waiting for one of the Config.InFlight slots
	reading  bool                  // a goroutine is responsible for reading replies; see client_replies.go
	watched  contextWatch          // the context of the caller that is reading, or that read last
	expiry   *time.Timer           // fires at due; created on first use
	due      int64                 // no later than the earliest deadline, in nanoseconds after began
	began    time.Time
	sampler  sampler
	clock    peerClock

	admitted, rejected atomic.Bool // whether the listener has admitted or rejected the connection; see Early

	woken int // callers that the current batch of replies has woken; used only by the reading goroutine

	readToken  chan struct{} // tells the background reader to start reading
	callerRead atomic.Bool   // a caller has read since the idle timer last fired
	idle       *time.Timer
	idleArmed  atomic.Bool

	// These fields support the requests made with Begin.
	staysReading bool        // the background reader does not stop when idle, which avoids waking it; guarded by mu
	batch        flush.Batch // used only by the reading goroutine

	// These fields handle a Replier's capacity notices, and are used only on a Requester's connection; see announceID.
	onCapacity   func(n int)    // nil if the connection does not accept capacity notices
	unannounced  bool           // the first request, which carries announceID, is still to come; guarded by mu
	announcing   sync.WaitGroup // blocks other requests until the first is queued
	awaitsNotice bool           // keep reading, because the Replier will send a noticeFree; guarded by mu

	idleCalls sync.Pool // reusable *pendingCall values; not global, because a channel cannot be shared between synctest bubbles

	requestFriend
}

type requestKind uint8

const (
	plainRequest      requestKind = iota
	declinableRequest             // a busy Replier may reject it; see announceID
	heartbeatRequest              // only tests the connection; see requestAPI.DoHeartbeat
)

type pendingCall struct {
	id              uint32
	kind            requestKind
	announces       bool          // this is the connection's first request; see announceID
	endOffset       atomic.Uint64 // the offset of the request's end in the byte stream; 0 until it is queued
	deadline        time.Time     // zero if there is none
	due             int64         // the deadline in nanoseconds after RequestConn.began
	progressTimeout time.Duration // see requestAPI.DoPatiently
	sampled         bool          // the periodic progress check has seen the call
	unattended      bool          // made by Start, so done is closed rather than sent to
	reply           []byte
	err             error
	done            chan struct{} // signaled when reply and err are set
	begun           *asyncRequest // set for a call made with Begin, which does not use done
}

// DialRequestConn connects to a replier. In addition to ctx, connecting is limited to 10 s and the handshake
// to Config.HandshakeTimeout.
//
// Errors: *URLError, an invalid Config, ErrHandshake, the context's cause, or an operating system error.
func DialRequestConn(ctx context.Context, url string, cfg Config) (*RequestConn, error) {
	header := wire.WordSize
	if cfg.wired().Stamps {
		header += stampSize
	}
	c, err := dial(ctx, url, wire.Req, header, cfg)
	if err != nil {
		return nil, err
	}
	r := newRequestConn(c)
	c.wg.Go(r.read)
	return r, nil
}

// newRequestConn wraps a connection. The owner must run read in a goroutine.
func newRequestConn(c *client) *RequestConn {
	r := &RequestConn{
		c: c, lastID: rand.Uint32(), calls: make([]*pendingCall, 8), due: math.MaxInt64, began: time.Now(),
		reading: true, readToken: make(chan struct{}, 1),
	}
	friend.Own(&r.requestFriend).r = r
	r.idleCalls.New = func() any { return &pendingCall{done: make(chan struct{}, 1)} }
	r.idle = time.AfterFunc(time.Hour, r.checkIdle)
	r.idle.Stop()
	r.readToken <- struct{}{}
	return r
}

// Exchange holds a request and its reply. If Reply has enough capacity, Do does not allocate for small messages. The
// exception is a request that has a new cancelable context and is the only one outstanding. It costs five allocations,
// which Deadline avoids.
type Exchange struct {
	Head, Body []byte // the request is Head followed by Body
	Reply      []byte // the reply is appended to it

	// Deadline limits Do in the same way as a context deadline, and the earlier of the two applies. The error
	// matches context.DeadlineExceeded. If Deadline is zero, only the context applies.
	Deadline time.Time

	// Node and Remote are set by a successful Do.
	Node   string   // the node that answered; see Inbound.Node
	Remote net.Addr // the address of that node
}

// Request sends body and returns the reply, which the caller owns. If Config.InFlight requests are
// outstanding, it blocks until a slot is free or ctx is done. An error matches one of the following:
//   - ErrNotSent: the request is safe to retry. The cause is ErrTooLarge, the context's error, ErrClosed or
//     the connection's error.
//   - ErrConnectionLost: the peer may have handled the request. After Close, the error also matches ErrClosed.
//   - Only the context's cause: the peer may still handle the request, but its reply will be dropped.
func (r *RequestConn) Request(ctx context.Context, body []byte) ([]byte, error) {
	x := Exchange{Body: body}
	err := r.Do(ctx, &x)
	return x.Reply, err
}

// Do is like Request, but uses the buffers in x, which it does not retain. On error, x.Reply is unchanged.
func (r *RequestConn) Do(ctx context.Context, x *Exchange) error {
	_, err := r.doAs(ctx, x, plainRequest, 0)
	return err
}

func (r *RequestConn) doAs(ctx context.Context, x *Exchange, kind requestKind, patience time.Duration) (wasExtended bool, err error) {
	wasExtended, err = r.do(ctx, x, kind, patience)
	if err != nil {
		return wasExtended, callError("request to", r.c.url, err)
	}
	return false, nil
}

func (r *RequestConn) do(ctx context.Context, x *Exchange, kind requestKind, patience time.Duration) (wasExtended bool, err error) {
	if err := r.check(ctx, x); err != nil {
		return false, err
	}
	c := r.idleCalls.Get().(*pendingCall)
	defer r.putBack(c)
	c.reply, c.deadline, c.due = x.Reply, x.Deadline, math.MaxInt64
	c.kind = kind
	c.progressTimeout, c.sampled = patience, false
	c.endOffset.Store(0)
	if !x.Deadline.IsZero() {
		c.due = int64(x.Deadline.Sub(r.began))
	}
	due := c.due
	alone, err := r.open(ctx, c)
	if err != nil {
		return false, err
	}
	lent, err := r.write(ctx, c, x, alone)
	if err != nil {
		if !r.forget(c) {
			<-c.done
		}
		return false, err
	}
	err = r.await(ctx, c, alone)
	if lent {
		r.c.pipe.out.Reclaim(c.endOffset.Load(), 0)
	}
	if err != nil {
		return c.due > due, r.withTransit(err, c, len(x.Body))
	}
	x.Reply, x.Node, x.Remote = c.reply, r.c.pipe.peer.node, r.c.pipe.remote
	return false, nil
}

func (r *RequestConn) check(ctx context.Context, x *Exchange) error {
	if err := r.c.stats.checkSize(len(x.Head)+len(x.Body), r.c.cfg.MaxMessage); err != nil {
		return err
	}
	if r.c.ended() || ctx.Err() != nil {
		return r.c.unsent(ctx)
	}
	return nil
}

// open waits for a slot and assigns c an ID. alone reports whether c is the only outstanding call.
func (r *RequestConn) open(ctx context.Context, c *pendingCall) (alone bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A deadline later than r.due cannot have passed yet, which usually avoids reading the clock.
	if c.due <= r.due && c.due != math.MaxInt64 && c.due <= int64(time.Since(r.began)) {
		return false, notSent(context.DeadlineExceeded)
	}
	if r.inFlight < r.c.cfg.InFlight {
		r.inFlight++
	} else if !r.waiters.Await(r.waiters.Join(0, struct{}{}), &r.mu, c.deadline, ctx.Done(), r.c.done) {
		return false, r.c.unsent(ctx)
	}
	if r.ended.Load() {
		r.releaseSlotLocked()
		return false, r.c.unsent(ctx)
	}
	r.registerLocked(c)
	if c.due < r.due {
		r.expireAtLocked(c.due)
	}
	if c.progressTimeout > 0 {
		r.startSamplingLocked()
	}
	r.staysReading = false
	return r.inFlight == 1, nil
}

// registerLocked assigns an ID to c, which must hold a slot, and adds it to the table. The caller holds mu.
func (r *RequestConn) registerLocked(c *pendingCall) {
	if 2*r.inFlight > len(r.calls) {
		r.growLocked()
	}
	mask := uint32(len(r.calls) - 1)
	for {
		r.lastID++
		if r.calls[r.lastID&mask] == nil {
			break
		}
	}
	c.id = r.lastID&^declinableBit | wire.IDBit<<24
	if c.kind == declinableRequest {
		c.id |= declinableBit
	}
	if c.announces = r.unannounced; c.announces {
		c.id, r.unannounced = announceID, false
		r.announcing.Add(1)
	}
	r.calls[c.id&mask] = c
}

// write queues the request on the connection. lent reports that the connection references a large body instead of
// copying it.
func (r *RequestConn) write(ctx context.Context, c *pendingCall, x *Exchange, alone bool) (lent bool, err error) {
	u := stream.Coalesced
	if alone {
		u = stream.Immediate
	}
	if c.announces {
		defer r.announcing.Done()
	} else {
		r.announcing.Wait() // brief, because the first request finds the queue empty
	}
	end, lent, err := r.c.pipe.out.Lend(ctx, c.deadline, u, r.appendHeader(make([]byte, 0, stampSize+wire.WordSize), c.id), x.Head, x.Body)
	switch {
	case err == nil:
	case errors.Is(err, context.DeadlineExceeded):
		return lent, notSent(err)
	case ctx.Err() == nil && !r.c.ended():
		return lent, notSent(r.c.pipe.fail(err))
	default:
		return lent, r.c.unsent(ctx)
	}
	c.endOffset.Store(end)
	if r.ended.Load() { // failOutstanding may have run before endOffset was set, and skipped c
		if r.forget(c) {
			r.finish(c, r.lossError(c))
		}
	}
	return lent, nil
}

// await waits until c is finished or abandoned. If c is the only call, its caller reads the reply itself, which
// avoids a goroutine handoff.
func (r *RequestConn) await(ctx context.Context, c *pendingCall, alone bool) error {
	if alone && r.readAsCaller(c, ctx) {
		return c.err
	}
	stopped := ctx.Done()
	if stopped == nil {
		<-c.done
		return c.err
	}
	select {
	case <-c.done:
		return c.err
	case <-stopped:
	}
	if r.forget(c) {
		return await.Cause(ctx)
	}
	<-c.done // the call is being finished concurrently
	return c.err
}

func (r *RequestConn) putBack(c *pendingCall) {
	c.reply, c.err = nil, nil
	r.idleCalls.Put(c)
}

// forget abandons c. It returns false if another goroutine is already finishing c.
func (r *RequestConn) forget(c *pendingCall) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.removeLocked(c)
}

// removeLocked removes c from the table, and reports whether it was still outstanding. The caller holds mu.
func (r *RequestConn) removeLocked(c *pendingCall) bool {
	slot := &r.calls[c.id&uint32(len(r.calls)-1)]
	if *slot != c {
		return false
	}
	*slot = nil
	r.releaseSlotLocked()
	return true
}

// releaseSlotLocked passes a call's slot to the next waiter, or frees it. The caller holds mu.
func (r *RequestConn) releaseSlotLocked() {
	if len(r.waiters) > 0 {
		r.waiters.Grant()
		return
	}
	r.inFlight--
}

func (r *RequestConn) growLocked() {
	old := r.calls
	r.calls = make([]*pendingCall, 2*len(old))
	for _, c := range old {
		if c != nil {
			r.calls[c.id&uint32(len(r.calls)-1)] = c
		}
	}
}

// expireAtLocked schedules expire for due, which must be the earliest deadline. The caller holds mu.
func (r *RequestConn) expireAtLocked(due int64) {
	r.due = due
	after := time.Duration(due) - time.Since(r.began)
	if r.expiry == nil {
		r.expiry = time.AfterFunc(after, r.expire)
	} else {
		r.expiry.Reset(after)
	}
}

// expire fails the requests whose deadline has passed. All requests share one timer, because most are answered long
// before it fires.
func (r *RequestConn) expire() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := int64(time.Since(r.began))
	if r.ended.Load() || now < r.due {
		return
	}
	next := int64(math.MaxInt64)
	for _, c := range r.calls {
		switch {
		case c == nil:
		case c.due <= now:
			r.removeLocked(c)
			r.finish(c, context.DeadlineExceeded)
			r.c.pipe.in.Interrupt() // the expired call's goroutine may be the reader
		default:
			next = min(next, c.due)
		}
	}
	r.due = math.MaxInt64
	if next != math.MaxInt64 {
		r.expireAtLocked(next)
	}
}

func (r *RequestConn) failOutstanding() {
	r.c.pipe.in.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ended.Store(true)
	if r.expiry != nil {
		r.expiry.Stop()
	}
	if r.sampler.timer != nil {
		r.sampler.timer.Stop()
	}
	r.unwatchContextLocked()
	r.idle.Stop()
	for _, c := range r.calls {
		if c == nil || c.endOffset.Load() == 0 { // not queued yet, so its caller gets the error from write
			continue
		}
		r.removeLocked(c)
		r.finish(c, r.lossError(c))
	}
}

func (r *RequestConn) lossError(c *pendingCall) error {
	cause := r.c.pipe.closeCause()
	if r.rejected.Load() || !r.c.pipe.out.IsWritten(c.endOffset.Load()) {
		return notSent(cause)
	}
	return fmt.Errorf("%w: %w", ErrConnectionLost, cause)
}

// finish sets the error of a call that has been removed from the table, and wakes its caller.
func (r *RequestConn) finish(c *pendingCall, err error) {
	c.err = err
	switch {
	case c.begun != nil:
		c.begun.to.Failed()
	case c.unattended:
		close(c.done)
	default:
		c.done <- struct{}{}
	}
}

// Done returns a channel that is closed when the connection is closed or lost, even if no request is
// outstanding.
func (r *RequestConn) Done() <-chan struct{} { return r.c.done }

// InFlight returns the number of outstanding requests.
func (r *RequestConn) InFlight() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.inFlight
}

// LastRead returns when data last arrived, or when the connection was established if none has. If a call times
// out and nothing was read since it began, the peer is probably unreachable.
func (r *RequestConn) LastRead() time.Time { return r.c.pipe.in.LastRead() }

// Close closes the connection and fails all outstanding calls. It always returns nil and may be called more
// than once.
func (r *RequestConn) Close() error {
	r.c.close()
	return nil
}

// Stats returns the counters.
func (r *RequestConn) Stats() Stats {
	st := r.c.snapshotStats()
	st.Handling = r.InFlight()
	return st
}

// Renew returns the time at which the caller should replace the connection, because the connection is closed
// when either side's certificate expires. It returns the zero time if Config.Identity is not set.
func (a requestAPI) Renew() time.Time { return a.r.c.pipe.peer.renew }

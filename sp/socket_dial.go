package sp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// redial is the backoff between connection attempts. Copy it before use.
var redial = await.Backoff{Min: 100 * time.Millisecond, Max: 10 * time.Second}

// A dialing maintains the connection to one address, and reconnects with backoff until the socket no longer needs it.
type dialing struct {
	s    *Socket
	url  string
	addr address
	cfg  Config          // the socket's Config, possibly with an identity added
	node string          // the provider of the followed name; "" for Dial
	of   *following      // nil for Dial
	ctx  context.Context // canceled when the address is dropped
	end  context.CancelCauseFunc

	lane lane // receive queue, for roles with Recv; kept across reconnections

	// Socket.mu guards these fields.
	link  *link // nil while disconnected
	err   error // the error of the last attempt, or why the last connection closed
	since time.Time
}

// Dial connects to url in the background. It retries failed attempts and lost connections with exponential
// backoff, from 100 ms to 10 s. Use WaitConnected or Peers to check the result.
//
// Errors: *URLError, ErrClosed.
func (s *Socket) Dial(url string) error {
	addr, err := parseURL(url, false, s.cfg.TLS)
	if err != nil {
		return fmt.Errorf("sp: dial: %w", err)
	}
	s.endpoints.Lock()
	defer s.endpoints.Unlock()
	if s.isDraining() {
		return callError("dial", url, ErrClosed)
	}
	s.startDialing(s.dialCtx, &dialing{url: url, addr: addr, cfg: s.cfg})
	return nil
}

// startDialing runs d in the background until ctx is done. It is called from following.run, or under s.endpoints.
func (s *Socket) startDialing(ctx context.Context, d *dialing) {
	d.s, d.since = s, time.Now()
	d.ctx, d.end = context.WithCancelCause(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil {
		return
	}
	s.dialings[d] = struct{}{}
	s.changed.Notify()
	if d.err == nil { // an error means that the address is invalid
		s.wg.Go(d.run)
	}
}

func (d *dialing) run() {
	defer d.end(nil)
	retry := redial
	for d.awaitSlot() {
		began := time.Now()
		last, err := d.connect(d.ctx, d.s.settings(d.cfg))
		if err == nil {
			last, err = d.keepRenewed(last)
			if time.Since(began) > retry.Max {
				retry.Reset()
			}
		} else if d.ctx.Err() == nil {
			d.s.stats.dialFailures.Add(1)
			d.s.log.Warn("sp: cannot connect; retrying", "addr", d.url, "node", d.node, "err", err, "retry_within", retry.Delay())
		}
		if d.setUnconnected(err); d.ctx.Err() != nil {
			return
		}
		if late, ok := errors.AsType[*abandonedDial](err); ok { // so that abandoned dials do not pile up
			d.await(late.done)
		}
		if last != nil && d.s.role.ordered { // wait, or the next connection could overtake this one's messages
			d.await(last.predecessor)
			d.await(last.done)
		}
		if err != nil && !retry.Sleep(d.ctx) {
			return
		}
	}
}

// awaitSlot waits while the socket is at its connection limit. It returns false if the address is dropped first.
func (d *dialing) awaitSlot() bool {
	full := d.s.role.full
	return full == nil || d.s.await(d.ctx, func() bool {
		err := full(d.s)
		d.err = cmp.Or(err, d.err)
		return err == nil
	}) == nil
}

func (d *dialing) connect(ctx context.Context, set *settings) (*link, error) {
	if d.s.role.finishesHandshakes {
		return d.connectLingering(ctx, set)
	}
	p, err := set.connect(ctx, d.addr)
	if err != nil {
		return nil, err
	}
	return d.s.add(p, d)
}

// keepRenewed renews a connection repeatedly, each time before its certificates expire. When a connection closes
// without a replacement, keepRenewed returns it with its close cause. The cause is nil if it was closed for renewal.
func (d *dialing) keepRenewed(next *link) (l *link, cause error) {
	for next != nil {
		if l, next = next, nil; d.awaitRenewal(l) {
			next = d.dialSuccessor(l)
		}
		if next != nil || l.ctx.Err() == nil && d.ctx.Err() == nil {
			l.retire()
		} else {
			<-l.ctx.Done()
			_ = l.pipe.Close() // waits until the role has been notified
			cause = l.pipe.closeCause()
		}
	}
	return l, cause
}

// await waits until done is closed or the address is dropped. It returns immediately if done is nil.
func (d *dialing) await(done <-chan struct{}) {
	if done != nil {
		select {
		case <-done:
		case <-d.ctx.Done():
		}
	}
}

func (d *dialing) setUnconnected(err error) {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	if d.err = err; d.link != nil {
		d.link, d.since = nil, time.Now()
	}
	d.s.changed.Notify()
}

var errPeerDead = errors.New("the peer is dead")

// takesLink reports whether a connection whose handshake has just finished is still needed.
func (d *dialing) takesLink() bool {
	cause := context.Cause(d.ctx)
	return cause == nil || d.s.role.finishesHandshakes && cause != errPeerDead
}

// drop stops dialing the address. It closes the connection immediately if the peer is dead, and otherwise gracefully.
func (d *dialing) drop(dead bool) {
	if dead {
		d.end(errPeerDead)
	} else {
		d.end(nil)
	}
	d.s.mu.Lock()
	delete(d.s.dialings, d)
	l := d.link
	d.s.changed.Notify()
	d.s.mu.Unlock()
	switch {
	case dead:
		for _, l := range d.s.snapshot() {
			if l.from == d { // includes older connections that are being replaced
				l.pipe.abort(d.retireCause()) // abort with a cause, so that callers do not see ErrClosed
			}
		}
	case l != nil:
		l.retire()
	}
}

func (d *dialing) retireCause() error {
	if d.ctx.Err() == nil {
		return errAged
	}
	if d.isUndone() {
		return errUndone
	}
	if d.of == nil || d.s.isDraining() {
		return ErrClosed
	}
	if _, err := d.of.dir.Lookup(d.node, d.of.service); err != nil {
		return err
	}
	return errors.New("the provider has moved or restarted")
}

func (d *dialing) current() (*link, error) {
	d.s.mu.Lock()
	defer d.s.mu.Unlock()
	return d.link, d.err
}

// ErrNoEndpoint means that the socket does not have the address or name that was to be removed.
var ErrNoEndpoint = errors.New("the socket has no such address or name")

var errUndone = errors.New("closed by this side")

func (d *dialing) isUndone() bool { return context.Cause(d.ctx) == errUndone }

// Hangup reverses every Dial of url and returns immediately. No new messages are sent on the connection. It
// closes once its queued messages have been written and its running handlers have replied, or after ten
// seconds. A Requester's outstanding requests keep their own deadlines.
//
// Errors: ErrNoEndpoint, ErrClosed.
func (s *Socket) Hangup(url string) error {
	found := s.dropDialings(func(d *dialing) bool { return d.of == nil && d.url == url })
	return s.undoError("hang up", url, found)
}

// Unfollow reverses every Follow and FollowNode of name. It closes connections and returns errors as Hangup
// does.
func (s *Socket) Unfollow(name string) error {
	found := false
	s.mu.Lock()
	s.followings = slices.DeleteFunc(s.followings, func(f *following) bool {
		if f.cfg.followed == name {
			f.end(errUndone)
			found = true
		}
		return f.cfg.followed == name
	})
	s.changed.Notify()
	s.mu.Unlock()
	s.dropDialings((*dialing).isUndone)
	return s.undoError("unfollow", name, found)
}

func (s *Socket) dropDialings(match func(*dialing) bool) (found bool) {
	s.endpoints.Lock() // so that Close waits for the goroutines that drop starts
	defer s.endpoints.Unlock()
	s.mu.Lock()
	dialings := slices.Collect(maps.Keys(s.dialings))
	s.mu.Unlock()
	for _, d := range dialings {
		if match(d) && !s.isDraining() {
			d.end(errUndone)
			d.drop(false)
			found = true
		}
	}
	return found
}

// Unlisten closes the listener whose address was returned by Listen or Offer, and withdraws its offer.
// Accepted connections stay open.
//
// Errors: ErrNoEndpoint, ErrClosed.
func (s *Socket) Unlisten(bound string) error {
	return s.unlisten("stop listening on", bound, func(l *listener) bool { return l.url == bound })
}

// Withdraw reverses every Offer of name, as Unlisten does. Followers finish their work and disconnect once
// their directories learn of the withdrawal. To reverse a Join, call both Withdraw and Unfollow.
func (s *Socket) Withdraw(name string) error {
	return s.unlisten("withdraw", name, func(l *listener) bool { return name != "" && l.set.offered == name })
}

func (s *Socket) unlisten(op, what string, match func(*listener) bool) error {
	found := slices.DeleteFunc(s.listening(), func(l *listener) bool { return !match(l) || l.ctx.Err() != nil })
	s.withdraw(func() []*listener { return found })
	for _, l := range found {
		s.removeListener(l)
	}
	return s.undoError(op, what, len(found) > 0)
}

func (s *Socket) removeListener(l *listener) {
	l.close()
	s.mu.Lock()
	defer s.mu.Unlock()
	l.removed = true
}

func (s *Socket) undoError(op, what string, found bool) error {
	switch {
	case s.isDraining():
		return callError(op, what, ErrClosed)
	case !found:
		return callError(op, what, ErrNoEndpoint)
	}
	return nil
}

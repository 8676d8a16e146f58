package sp

import (
	"context"
	"errors"
	"maps"
	"slices"
)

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

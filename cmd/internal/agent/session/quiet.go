package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// deliverQuiet queues a quiet message: one for which the client gets a response only on failure.
func (s *session) deliverQuiet(f *frame.FromClient) error {
	if f.Type == api.KindPublish && f.Timeout == 0 && !f.HasOptions() {
		return s.lanes.addPublish(f, s.quiet)
	}
	d, timeout, number := f.Delivery(), cmp.Or(f.Timeout, s.Timeout), s.quiet
	if err := s.Check(&d, timeout); err != nil {
		return err
	}
	if err := s.work.begin(); err != nil {
		return err
	}
	defer s.work.done() // addJob registers the lane in s.work before this runs
	d.Body = bytes.Clone(d.Body)
	read := time.Now()
	s.lanes.addItem(laneOf(d.Kind, d.Node), item{topic: d.Topic, size: len(d.Body), job: func(l *lane) {
		if d.Kind == api.KindPush {
			l.push(&d, read, timeout, number)
		} else {
			l.sendQuiet(&d, time.Now(), timeout, number)
		}
	}})
	return nil
}

// push sends a quiet push. Its timeout normally starts when it reaches the head of the lane. After an earlier push has
// timed out, time spent in the lane counts too. Otherwise the pushes queued for an unresponsive node would time out one
// by one, for hours.
func (l *lane) push(d *api.Delivery, read time.Time, timeout time.Duration, number uint64) {
	start := time.Now()
	if !l.stuckSince.IsZero() {
		timeout -= min(start.Sub(read), start.Sub(l.stuckSince))
	}
	if timeout <= 0 {
		l.s.failQuiet(number, notStartedFault(context.DeadlineExceeded, d.Kind))
		return
	}
	if timedOut := l.sendQuiet(d, start, timeout, number); !timedOut {
		l.stuckSince = time.Time{}
	} else if l.stuckSince.IsZero() {
		l.stuckSince = start
	}
}

func (l *lane) sendQuiet(d *api.Delivery, now time.Time, timeout time.Duration, number uint64) (timedOut bool) {
	s := l.s
	for {
		err := s.tryQuiet(l.limit.context(s.Detached, now, timeout), d)
		if err == nil {
			return false
		}
		now = time.Now()
		timedOut = !now.Before(l.limit.deadline)
		if !timedOut || !s.waitsForLink(d, err) {
			s.failQuiet(number, err)
			return timedOut
		}
	}
}

func (s *session) tryQuiet(ctx context.Context, d *api.Delivery) (err error) {
	defer s.recoverPanic(&err)
	if s.FastPath != nil && d.Kind == api.KindPush && !d.HasOptions() {
		if done, err := s.FastPath.PushQuiet(ctx, d.Node, d.Topic, d.Headers, d.Body); done {
			return err
		}
	}
	_, err = s.deliverNow(ctx, *d)
	return err
}

// sharedLimit lets messages that follow each other closely share one timeout context, because creating a timer costs
// more than a push.
type sharedLimit struct {
	ctx      context.Context // nil if there is none
	cancel   context.CancelFunc
	deadline time.Time
}

// context returns a context that expires after timeout, or up to 0.1% sooner. It is valid until the next call of
// context or stop.
func (l *sharedLimit) context(parent context.Context, now time.Time, timeout time.Duration) context.Context {
	if early := timeout - l.deadline.Sub(now); l.ctx == nil || early < 0 || early > timeout/1000 {
		l.stop()
		l.deadline = now.Add(timeout)
		l.ctx, l.cancel = context.WithDeadline(parent, l.deadline)
	}
	return l.ctx
}

func (l *sharedLimit) stop() {
	if l.ctx != nil {
		l.cancel()
		l.ctx = nil
	}
}

// waitsForLink reports whether a push should be retried because it failed only on a saturated link. Queue space is
// freed in large steps, which on a low-bandwidth link can be further apart than any timeout.
func (s *session) waitsForLink(d *api.Delivery, err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && d.Kind == api.KindPush && f.Code == api.CodeBusy && f.Outcome == api.NotDelivered && s.Agent.LinkIsFull(d.Node)
}

// publish sends a quiet publish without options. It does not retain body.
func (l *lane) publish(it *item, body []byte) {
	s := l.s
	done, err := false, error(nil)
	if s.FastPath != nil {
		done, err = s.FastPath.PublishQuiet(s.Detached, it.topic, it.headers, body)
	}
	if !done {
		d := api.Delivery{Kind: api.KindPublish, Topic: it.topic, Headers: it.headers, Body: bytes.Clone(body)}
		if err = s.Check(&d, s.Timeout); err == nil {
			l.sendQuiet(&d, time.Now(), s.Timeout, it.number)
		}
	}
	if err != nil {
		s.failQuiet(it.number, err)
	}
}

func (s *session) failQuiet(number uint64, err error) {
	fault := frame.FromAgent{Type: frame.TypeFault, Number: number, Error: s.fault(err, true)}
	if s.out.lockWhenSpace(s.ctx, readBacklog) == nil {
		s.out.buf = fault.Append(s.out.buf)
		s.out.unlockAndFlushSoon()
		return
	}
	s.lanes.mu.Lock()
	defer s.lanes.mu.Unlock()
	s.lanes.lost++
	s.lanes.firstLoss = cmp.Or(s.lanes.firstLoss, err)
}

// logLosses must be called after all lanes have finished.
func (ls *lanes) logLosses() {
	if ls.lost > 0 {
		ls.s.Log.Warn("messages failed after their client had disconnected without a flush", "messages", ls.lost, "err", ls.firstLoss)
	}
}

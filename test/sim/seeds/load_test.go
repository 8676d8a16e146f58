//go:build integration

package seeds

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

const (
	callers   = 2                      // per node; each makes one call at a time
	callEvery = 700 * time.Millisecond // mean delay between a caller's calls
	pushEvery = 500 * time.Millisecond

	defaultTimeout = 10 * time.Second // unicast's timeout for a context without a deadline
	nobody         = "nobody"         // name of a node that does not exist
)

// load starts the goroutines that generate the node's traffic and record its history.
func (n *node) load() {
	for i := range callers {
		n.wg.Go(func() { n.call(i) })
	}
	n.wg.Go(n.push)
	n.wg.Go(n.replica.write)
	n.wg.Go(n.replica.watch)
	n.wg.Go(n.recordInquiries)
}

// sender returns a message source for this instance of the node.
func (n *node) sender(who, to string, kind history.Kind, seq history.Sequence, repeats bool) *history.Sender {
	return n.w.h.Sender(history.SenderConfig{
		Name: fmt.Sprintf("%s.%04x %s to %s", n.name, uint16(n.instance()), who, to),
		From: n.name, To: to, Kind: kind, Sequence: seq, Repeats: repeats,
	})
}

// pickReceiver returns one of eight nodes, spread evenly over the cluster, or rarely a nonexistent node.
func (n *node) pickReceiver(rnd *rand.Rand) string {
	if rnd.IntN(200) == 0 {
		return nobody
	}
	return n.w.slots[(n.slot+rnd.IntN(8)*nodes/8)%nodes].name
}

// randomDelay returns the time until the next message. It scales the mean so that a large cluster sends as much as
// sixteen nodes would.
func randomDelay(rnd *rand.Rand, mean time.Duration) time.Duration {
	return time.Duration(rnd.ExpFloat64() * float64(mean) * max(1, float64(nodes)/16))
}

func size(rnd *rand.Rand) int {
	switch c := rnd.IntN(200); {
	case c == 0:
		return rnd.IntN(300 << 10)
	case c < 5:
		return rnd.IntN(40 << 10)
	}
	return rnd.IntN(500)
}

// deadline returns a context with a random timeout or none, and the time by which the call must end. Without a
// timeout, that is the Messenger's default.
func deadline(ctx context.Context, rnd *rand.Rand) (_ context.Context, end time.Time, _ context.CancelFunc) {
	var d time.Duration
	switch c := rnd.IntN(100); {
	case c < 5:
		return ctx, time.Now().Add(defaultTimeout), func() {}
	case c < 15:
		d = time.Millisecond + upTo(rnd, 150*time.Millisecond)
	case c < 40:
		d = 100*time.Millisecond + upTo(rnd, 2*time.Second)
	default:
		d = 2*time.Second + upTo(rnd, 3*time.Second)
	}
	end = time.Now().Add(d)
	ctx, cancel := context.WithTimeout(ctx, d)
	return ctx, end, cancel
}

// renewedEnd returns the latest time by which a call with the default timeout must end, given its nominal end. The
// timeout restarts while a slow link is transferring the call, and for each of its three retries.
func (w *world) renewedEnd(end time.Time) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	slowUntil := w.slowUntil
	if w.slowLinks > 0 {
		slowUntil = time.Now()
	}
	if slowUntil.Before(end.Add(-defaultTimeout)) {
		return end
	}
	return slowUntil.Add(4 * defaultTimeout)
}

// relayTime returns the extra time allowed for a large call whose link had a fault after the call began. Behind a
// relay or a home, the sender cannot distinguish a fault from a slow link. It therefore allows the transfer time at
// the slowest supported rate, and each retry restarts the timeout.
func (w *world) relayTime(from int, name string, size int, begun time.Time) time.Duration {
	const largeCall, slowestRate = 16 << 10, 12_500 // as in unicast: bytes, and bytes per second
	to := 0
	for to < nodes && w.slots[to].name != name {
		to++
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	hadFault := func(by link) bool { return w.cuts[by] > 0 || w.healed[by].After(begun) }
	if size <= largeCall || !hadFault(link{from, to}) && !hadFault(link{to, from}) {
		return 0
	}
	return time.Duration(size)*time.Second/slowestRate + 3*defaultTimeout
}

// call makes sequential sends and requests until the node stops.
func (n *node) call(number int) {
	rnd := n.w.newRand("caller %s %d %d", n.name, n.life, number)
	type source struct {
		to      string
		kind    history.Kind
		repeats bool
	}
	senders := make(map[source]*history.Sender)
	for sleep(n.ctx, randomDelay(rnd, callEvery)) == nil {
		s := source{n.pickReceiver(rnd), history.Send, rnd.IntN(4) == 0}
		if rnd.IntN(2) == 0 {
			s.kind = history.Request
		}
		if senders[s] == nil {
			senders[s] = n.sender(fmt.Sprintf("caller %d (%s, repeats %v)", number, s.kind, s.repeats), s.to, s.kind, history.AnyOrder, s.repeats)
		}
		// The context is independent of the node's, so that leaving does not cancel calls in progress.
		ctx, end, cancel := deadline(context.Background(), rnd)
		n.exchange(ctx, senders[s], end, size(rnd))
		cancel()
	}
}

// exchange makes one call and records its result.
func (n *node) exchange(ctx context.Context, s *history.Sender, end time.Time, size int) error {
	m := s.Next(0, size)
	body := m.Append(nil)
	var options []unicast.CallOption
	if s.Config().Repeats {
		options = append(options, unicast.Idempotent)
	}
	begun := time.Now()
	var reply []byte
	var err error
	if s.Config().Kind == history.Request {
		reply, err = n.Mail.Request(ctx, s.Config().To, "sim", body, options...)
	} else {
		err = n.Mail.Send(ctx, s.Config().To, "sim", body, options...)
	}
	if _, bounded := ctx.Deadline(); !bounded {
		end = n.w.renewedEnd(end).Add(n.w.relayTime(n.slot, s.Config().To, len(body), begun))
	}
	n.returned(s, m, end, reply, err)
	return err
}

// returned records the result of a call in the history.
func (n *node) returned(s *history.Sender, m *history.Message, end time.Time, reply []byte, err error) {
	ret := history.Return{Outcome: history.OK, Reply: reply, Err: err}
	if !time.Now().Before(end) {
		ret.Ended = end
	}
	if s.Config().Kind == history.Push {
		ret.Outcome = history.Accepted
	}
	if err != nil {
		var failure *unicast.Error
		if !errors.As(err, &failure) {
			n.w.wrong("%s: %v is not a *unicast.Error", s.Name(), err)
			return
		}
		switch failure.Outcome {
		case unicast.NotDelivered:
			ret.Outcome = history.Refused
		case unicast.Unknown:
			ret.Outcome = history.Unknown
		case unicast.HandlerFailed:
			ret.Outcome = history.Failed
		}
	}
	if n.process.Killed() { // a killed process would not have seen the result
		ret = history.Return{Outcome: history.Unknown}
	}
	s.Return(m, ret)
}

// push sends pushes until the node stops.
func (n *node) push() {
	rnd := n.w.newRand("pusher %s %d", n.name, n.life)
	senders := make(map[string]*history.Sender)
	for sleep(n.ctx, randomDelay(rnd, pushEvery)) == nil {
		to := n.pickReceiver(rnd)
		if senders[to] == nil {
			senders[to] = n.sender("pusher", to, history.Push, history.Increasing, false)
		}
		s := senders[to]
		ctx, end, cancel := deadline(context.Background(), rnd)
		m := s.Next(0, size(rnd))
		err := n.Mail.Push(ctx, to, "sim", m.Append(nil))
		cancel()
		n.returned(s, m, end, nil, err)
	}
}

// probe sends to another node continuously for probeTime, in the background, so that the history shows when delivery
// resumes.
func (n *node) probe(to string) {
	n.w.mu.Lock()
	n.w.probes++
	number := n.w.probes
	n.w.mu.Unlock()
	n.w.wg.Go(func() {
		s := n.sender(fmt.Sprintf("probe %d", number), to, history.Send, history.AnyOrder, true)
		for begun := time.Now(); time.Since(begun) < probeTime && n.ctx.Err() == nil; {
			ctx, cancel := within(time.Second)
			_ = n.exchange(ctx, s, time.Now().Add(time.Second), 100)
			cancel()
			_ = sleep(n.ctx, 200*time.Millisecond)
		}
	})
}

// probeTime exceeds the recovery times that P6 and P10 allow.
const probeTime = 8 * time.Second

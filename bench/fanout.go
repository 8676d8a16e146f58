package main

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// A broadcaster is a peer that publishes: one process publishes to subscribers that share
// another one.
type broadcaster interface {
	// publish makes the publisher, and returns the address for the subscribers.
	publish(t task) (addr string, p publisher, err error)
	// subscribe makes a subscriber for each taker, connected to t.receiver.
	subscribe(t task, takers []*taker) error
}

type publisher interface {
	publish(body []byte) error
	// flush sends out what publish has kept back, unless that leaves by itself.
	flush() error
}

// ahead is how many messages a publisher that is paced may be ahead of its slowest
// subscriber: as many as are 6 MiB, which sp queues for a connection by default, but no more
// than 131,072 for all subscribers together, lest the slowest peers take seconds to end. It
// goes on when a quarter of that was made up.
func (t task) ahead() int { return min((6<<20)/t.size, (128<<10)/t.nodes) }

const (
	behindPause = 50 * time.Microsecond  // of a publisher that is too far ahead
	lonePause   = 500 * time.Microsecond // before a lone message, and between looks at where it is
	markAgain   = time.Millisecond       // until a mark is sent once more, since any may be lost
	markAlone   = 50 * time.Millisecond  // the same of a lone one, which is not lost
)

// fanout is the publisher's side of a measurement.
type fanout struct {
	publisher
	t     task
	slots []slot
	marks uint64
}

// mark sends a mark until all subscribers have got it, and so all that came before it. It
// returns when the last of them got it first.
func (f *fanout) mark(again time.Duration) (at int64, err error) {
	f.marks++
	body := markBody(f.t.size, f.marks)
	for deadline := time.Now().Add(patience / 2); time.Now().Before(deadline); {
		if err := errors.Join(f.publish(body), f.flush()); err != nil {
			return 0, err
		}
		for sent := time.Now(); time.Since(sent) < again; {
			time.Sleep(lonePause)
			if at, all := f.marked(); all {
				return at, nil
			}
		}
	}
	return 0, fmt.Errorf("not all of %d subscribers have mark %d", f.t.nodes, f.marks)
}

// marked tells whether all have the last mark, and when the last of them got it.
func (f *fanout) marked() (at int64, all bool) {
	for i := range f.slots {
		s := &f.slots[i]
		if s.mark.Load() < f.marks {
			return 0, false
		}
		at = max(at, s.at.Load())
	}
	return at, true
}

// counts are how many messages each subscriber has got.
func (f *fanout) counts() []uint64 {
	n := make([]uint64, len(f.slots))
	for i := range f.slots {
		n[i] = f.slots[i].count.Load()
	}
	return n
}

// run publishes for the given time, and tells what came of it.
func (f *fanout) run(d time.Duration) error {
	if _, err := f.mark(markAgain); err != nil {
		return err
	}
	var stop atomic.Bool
	time.AfterFunc(d, func() { stop.Store(true) })
	if f.t.kind == fanoutLone {
		return f.alone(stop.Load)
	}

	body, before := make([]byte, f.t.size), f.counts()
	limit := uint64(f.t.ahead())
	if f.t.kind == fanoutFree {
		limit = 1 << 63
	}
	sent, slowest, start := uint64(0), uint64(0), monotonic()
	for !stop.Load() {
		if sent-slowest < limit {
			if err := f.publish(body); err != nil {
				return err
			}
			sent++
			continue
		}
		if err := f.flush(); err != nil {
			return err
		}
		for sent-slowest > limit/4*3 && !stop.Load() {
			time.Sleep(behindPause)
			slowest = sent
			for i, n := range f.counts() {
				slowest = min(slowest, n-before[i])
			}
		}
	}
	end, err := f.mark(markAgain)
	if err != nil {
		return err
	}
	got := uint64(0)
	for i, n := range f.counts() {
		got += n - before[i]
	}
	lost := sent*uint64(f.t.nodes) - got
	if lost > 0 && f.t.kind == fanoutPaced {
		return fmt.Errorf("%d messages to %d subscribers, %d not delivered", sent, f.t.nodes, lost)
	}
	say("spread %d %d 0 0 %d", got, end-start, lost)
	return nil
}

// alone publishes one message at a time, and times it until the last subscriber has it.
func (f *fanout) alone(stopped func() bool) error {
	var samples []uint32
	start := monotonic()
	for !stopped() {
		time.Sleep(lonePause)
		begin := monotonic()
		at, err := f.mark(markAlone)
		if err != nil {
			return err
		}
		samples = append(samples, uint32(at-begin))
	}
	slices.Sort(samples)
	say("spread %d %d %d %d 0", len(samples)*f.t.nodes, monotonic()-start, percentile(samples, 50), percentile(samples, 99))
	return nil
}

func startPublisher(p broadcaster, t task) (addr string, f *fanout, err error) {
	b, err := openBoard()
	if err != nil {
		return "", nil, err
	}
	f = &fanout{t: t, slots: b[:t.nodes]}
	addr, f.publisher, err = p.publish(t)
	return addr, f, err
}

func startSubscribers(p broadcaster, t task) error {
	b, err := openBoard()
	if err != nil {
		return err
	}
	takers := make([]*taker, t.nodes)
	for i := range takers {
		takers[i] = &taker{slot: &b[i]}
	}
	return p.subscribe(t, takers)
}

package scenarios

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

var farLink = parleytest.Link{RoundTrip: 120 * time.Millisecond}

// timed returns a handler with the given number of slots. Each job increments begun and then takes the duration in d.
func timed(slots int, d *atomic.Int64, begun *atomic.Int32) unicast.Handler {
	return unicast.Limit(slots, unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
		begun.Add(1)
		select {
		case <-time.After(time.Duration(d.Load())):
		case <-ctx.Done():
		}
		return nil, ctx.Err()
	}))
}

func lasting(d time.Duration) *atomic.Int64 {
	v := new(atomic.Int64)
	v.Store(int64(d))
	return v
}

func TestGroupFillsTheSlotsOfFarMembers(t *testing.T) {
	testwait.Heavy(t)
	for name, c := range map[string]struct{ members, slots, callers int }{
		"one member":   {1, 4, 64},
		"four members": {4, 1, 64},
		"many callers": {1, 4, 400},
	} {
		t.Run(name, func(t *testing.T) {
			var begun atomic.Int32
			var handlers []unicast.Handler
			for range c.members {
				handlers = append(handlers, timed(c.slots, lasting(10*time.Millisecond), &begun))
			}
			withWorkers(t, handlers, func(t *testing.T, p *workerPool) {
				p.SetLinks(farLink)
				var load sync.WaitGroup
				load.Go(func() { p.run(c.callers, 2000/c.callers) })
				time.Sleep(2 * time.Second)
				before := begun.Load()
				time.Sleep(2 * time.Second)
				if rate := (begun.Load() - before) / 2; rate < 360 {
					t.Errorf("%d jobs a second, of a possible 400", rate)
				}
				load.Wait()
			})
		})
	}
}

func TestGroupServesFarSendersEvenly(t *testing.T) {
	var begun atomic.Int32
	withWorkers(t, []unicast.Handler{timed(4, lasting(10*time.Millisecond), &begun)}, func(t *testing.T, p *workerPool) {
		other := &workerPool{Cluster: p.Cluster, t: t, front: p.Start(parley.Config{Name: "other"})}
		p.awaitMember(other.front, p.workers[0])
		p.SetLinks(farLink)
		var flood sync.WaitGroup
		flood.Go(func() { p.run(300, 6) })
		time.Sleep(time.Second)
		if _, took := other.run(8, 4); took > 3500*time.Millisecond {
			t.Errorf("four sequential jobs took %v during a flood, want at most 3.5s", took)
		}
		flood.Wait()
	})
}

func TestGroupKeepsLongJobsAtTheirSenderOnAFarLink(t *testing.T) {
	withWorkers(t, oneSlot(time.Minute, 2*time.Second), func(t *testing.T, p *workerPool) {
		p.SetLinks(farLink)
		p.run(2, 1)
		if counts, _ := p.run(12, 1); counts["w1"] != 1 || counts["w2"] != 11 {
			t.Errorf("got %v, want 1 job at w1 and 11 at w2", counts)
		}
	})
}

// The member has prefetched short jobs and then cannot start them.
func TestGroupReassignsJobsQueuedAtAMember(t *testing.T) {
	for name, fault := range map[string]func(*workerPool, *atomic.Int64){
		"stops":  func(p *workerPool, _ *atomic.Int64) { p.Stop("w1") },
		"exits":  func(p *workerPool, _ *atomic.Int64) { must(p.t, p.workers[0].Exit(p.t.Context(), "workers")) },
		"stalls": func(_ *workerPool, d *atomic.Int64) { d.Store(int64(20 * time.Second)) },
	} {
		t.Run(name, func(t *testing.T) {
			var first, second atomic.Int32
			d := lasting(20 * time.Millisecond)
			withWorkers(t, []unicast.Handler{timed(1, d, &first), timed(1, lasting(20*time.Millisecond), &second)}, func(t *testing.T, p *workerPool) {
				p.SetLinks(farLink)
				var load sync.WaitGroup
				load.Go(func() {
					if counts, _ := p.run(100, 3); counts["w1"] != int(first.Load()) || counts["w1"]+counts["w2"] != 300 {
						t.Errorf("got %v with %d started at w1, want 300 jobs that each ran once", counts, first.Load())
					}
				})
				time.Sleep(2 * time.Second)
				before := first.Load()
				fault(p, d)
				time.Sleep(10 * time.Second)
				// The caller of the stalled job has up to two jobs left to send.
				if first.Load() > before+1 || first.Load()+second.Load() < 298 {
					t.Errorf("w1 started %d more jobs and %d of 300 have started, want at most 1 and at least 298", first.Load()-before, first.Load()+second.Load())
				}
				load.Wait()
			})
		})
	}
}

func TestGroupJobThatTimesOutAtAMemberIsNotDelivered(t *testing.T) {
	var begun atomic.Int32
	d := lasting(10 * time.Millisecond)
	withWorkers(t, []unicast.Handler{timed(1, d, &begun)}, func(t *testing.T, p *workerPool) {
		p.SetLinks(farLink)
		p.run(1, 3)
		d.Store(int64(time.Minute))
		must(t, p.front.Mail.Push(t.Context(), "@workers", "job", nil))
		err := p.front.Mail.Send(p.within(time.Second), "@workers", "job", nil)
		if e, ok := errors.AsType[*unicast.Error](err); !ok || e.Outcome != unicast.NotDelivered || begun.Load() != 4 {
			t.Errorf("got %d started jobs and error %v, want 4 and NOT DELIVERED", begun.Load(), err)
		}
	})
}

func TestGroupReachesADistantMember(t *testing.T) {
	withWorkers(t, oneSlot(time.Second), func(t *testing.T, p *workerPool) {
		p.SetLinks(parleytest.Link{RoundTrip: 1500 * time.Millisecond})
		if counts, took := p.run(4, 2); counts["w1"] != 8 || took > 25*time.Second {
			t.Errorf("got %v in %v, want 8 jobs at w1 within 25s", counts, took)
		}
	})
}

func TestGroupTopicsWithSameSlotsShareAQueue(t *testing.T) {
	withWorkers(t, oneSlot(50*time.Millisecond), func(t *testing.T, p *workerPool) {
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				if err := p.front.Mail.Send(p.within(11*time.Second), "@workers", fmt.Sprint("orders.", i), nil); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Second / 2)
		if s := p.workers[0].Mail.GroupStats()["@workers"]; s.Waiting > 1 {
			t.Errorf("%d tickets are queued, want at most 1", s.Waiting)
		}
		wg.Wait()
		if s := p.workers[0].Mail.GroupStats()["@workers"]; s.Rejected > 200 {
			t.Errorf("200 jobs were rejected %d times", s.Rejected)
		}
	})
}

// byTopic is a handler that uses separate slots for the topic "mail" once they are set.
type byTopic struct {
	unicast.Handler
	common *unicast.Slots
	mail   atomic.Pointer[unicast.Slots]
}

func (h *byTopic) Slots(_, topic string) *unicast.Slots {
	if s := h.mail.Load(); s != nil && topic == "mail" {
		return s
	}
	return h.common
}

func TestGroupTopicLeavesSharedQueueWhenGivenOwnSlots(t *testing.T) {
	h := &byTopic{Handler: returning(nil), common: unicast.NewSlots(0)}
	withWorkers(t, []unicast.Handler{h}, func(t *testing.T, p *workerPool) {
		var video sync.WaitGroup
		video.Go(func() { _ = p.front.Mail.Send(p.within(5*time.Second), "@workers", "video", nil) })
		time.Sleep(time.Second)
		time.AfterFunc(time.Second/2, func() { h.mail.Store(unicast.NewSlots(1)) })
		must(t, p.front.Mail.Send(p.within(2*time.Second), "@workers", "mail", nil))
		video.Wait()
	})
}

package scenarios

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func sendAndCancel(ctx context.Context, mail *unicast.Messenger, i int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(200*ms, cancel).Stop()
	return sendTo("@api")(ctx, mail, i)
}

func TestGroupAvoidsAHungReplica(t *testing.T) {
	for name, c := range map[string]struct {
		call           callFunc
		callers, slots int
		work, timeout  time.Duration
	}{
		"many callers": {sendTo("@api"), testwait.Size(2, 10), 0, 5 * ms, 200 * ms},
		"async, limit": {startTo("@api"), 1, 4, 40 * ms, 200 * ms},
		"canceled":     {sendAndCancel, 1, 0, 5 * ms, time.Minute},
		"slow handler": {sendTo("@api"), 1, 0, 120 * ms, 200 * ms},
		"long timeout": {sendTo("@api"), 1, 4, 200 * ms, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, c.callers, func(t *testing.T, s *service) {
				work, rate := lasting(time.Hour), float64(10*c.callers)
				s.addReplicas(1, c.slots, working(func() time.Duration { return time.Duration(work.Load()) }))
				s.addReplicas(2, c.slots, constant(c.work))
				r := s.offer(rate, time.Minute, c.timeout, c.call).wait()
				t.Log(r)
				if r.failed == 0 || float64(r.failed) > 0.02*60*rate {
					t.Error("want at most 2% failures")
				}
				work.Store(int64(c.work))
				s.offer(rate, 30*time.Second, c.timeout, c.call).wantNoFailure(t)
				if handled := s.replicas[0].Mail.Stats().Send.Handled; float64(handled) < rate {
					t.Errorf("the replica handled %d calls within 30 s of recovering", handled)
				}
			})
		})
	}
}

// The replica's slots stay occupied, so it sheds later calls instead of letting them time out.
func TestGroupAvoidsADeadlockedReplica(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		s.addReplica(limitInMiddleware(2, unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) {
			<-t.Context().Done()
			return nil, nil
		})))
		s.addReplicas(2, 2, constant(5*ms))
		if r := s.offer(10, time.Minute, 200*ms, sendTo("@api")).wait(); r.failed > 12 {
			t.Errorf("got %v, want at most 12 failures", r)
		}
	})
}

// A pauseCounter is a log writer that counts the circuit breaker's pauses.
type pauseCounter struct{ atomic.Int32 }

func (c *pauseCounter) Write(line []byte) (int, error) {
	c.Add(int32(strings.Count(string(line), "member is paused")))
	return len(line), nil
}

func TestGroupPausesOnlyHungReplicas(t *testing.T) {
	for name, c := range map[string]struct {
		first, others unicast.Handler
		rate          float64
		timeout       time.Duration
		wantPause     bool
	}{
		"hung":                        {constant(time.Hour), constant(40 * ms), 20, 200 * ms, true},
		"too short for all":           {constant(40 * ms), constant(40 * ms), 20, 5 * ms, false},
		"too short for a slower host": {constant(40 * ms), constant(15 * ms), 20, 30 * ms, false},
		"too short for most calls":    {longTailed(40 * ms), longTailed(40 * ms), 40, 20 * ms, false},
		"overload":                    {longTailed(40 * ms), longTailed(40 * ms), 150, 200 * ms, false},
	} {
		t.Run(name, func(t *testing.T) {
			withService(t, 0, func(t *testing.T, s *service) {
				var pauses pauseCounter
				s.callers = append(s.callers, s.Start(parley.Config{Name: "caller", Logger: slog.New(slog.NewTextHandler(&pauses, nil))}))
				s.addReplicas(1, 1, c.first)
				s.addReplicas(2, 1, c.others)
				s.offer(10, time.Second, time.Second, sendTo("@api")).wait()
				r := s.offer(c.rate, 10*time.Second, c.timeout, sendTo("@api")).wait()
				if r.failed == 0 || pauses.Load() > 0 != c.wantPause {
					t.Errorf("got %d pauses, want pauses = %v: %v", pauses.Load(), c.wantPause, r)
				}
			})
		})
	}
}

func TestIdempotentCallsFailOverFromAKilledOwner(t *testing.T) {
	for name, warmUp := range map[string]time.Duration{"connected": time.Second, "first contact": 0} {
		t.Run(name, func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				s.addReplicas(4, 2, constant(20*ms))
				inFlight := s.offer(100, warmUp, 200*ms, sendToOwner(unicast.Idempotent))
				group := s.callers[0].Group("@api")
				s.Kill("r1")
				s.offer(100, 2*time.Second, 200*ms, func(ctx context.Context, mail *unicast.Messenger, i int) error {
					var member string
					err := sendToOwner(unicast.Idempotent, unicast.ReportNode(&member))(ctx, mail, i)
					if owners := group.Owners(fmt.Sprint(i), 2); member != owners[0] && (owners[0] != "r1" || member != owners[1]) {
						t.Errorf("a key with owners %v went to %q", owners, member)
					}
					return err
				}).wantNoFailure(t)
				inFlight.wantNoFailure(t)
				wantUndelivered(t, s.burst(20, 200*ms, sendToOwner()).wait().lastErr, nil, "refused")
			})
		})
	}
}

// A sender stops waiting for a connection after 200 ms, which must not move the keys of a healthy owner.
func TestIdempotentCallsWaitForADistantOwner(t *testing.T) {
	withService(t, 1, func(t *testing.T, s *service) {
		s.addReplicas(3, 0, constant(ms))
		s.SetLinks(parleytest.Link{RoundTrip: 300 * ms})
		s.offer(10, 2*time.Second, time.Minute, func(ctx context.Context, mail *unicast.Messenger, i int) error {
			var member string
			err := sendToOwner(unicast.Idempotent, unicast.ReportNode(&member))(ctx, mail, i)
			if owner, _ := mail.OwnerOf("@api", fmt.Sprint(i)); member != owner {
				t.Errorf("a key owned by %s went to %q", owner, member)
			}
			return err
		}).wantNoFailure(t)
	})
}

func TestSmallGroupCallsOvertakeLargeOnes(t *testing.T) {
	testwait.Heavy(t)
	for _, slots := range []int{0, 1, 4} {
		t.Run(fmt.Sprint(slots, " slots"), func(t *testing.T) {
			withService(t, 1, func(t *testing.T, s *service) {
				s.addReplicas(1, slots, constant(2*ms))
				s.SetLinks(parleytest.Link{Rate: 100e6, Buffer: 2 * ms})
				var large sync.WaitGroup
				begun, body := time.Now(), make([]byte, 1<<20)
				for range 4 {
					large.Go(func() {
						for range 6 {
							if err := s.callers[0].Mail.Send(t.Context(), "@api", "get", body); err != nil {
								t.Error(err)
							}
						}
					})
				}
				time.Sleep(400 * ms)
				r := s.offer(100, 1500*ms, time.Second, sendTo("@api")).wait()
				large.Wait()
				t.Log(r)
				// One large call takes 84 ms to transfer, and all of them take 2 s.
				if r.failed > 0 || r.quantile(0.99) > 58*ms || time.Since(begun) > 2500*ms {
					t.Errorf("the large calls took %v; small calls: %v", time.Since(begun), r)
				}
			})
		})
	}
}

package scenarios

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/feedtest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A workerPool has one sender, front, and the workers w1, w2, ..., which belong to "@workers" and "@role=web".
type workerPool struct {
	*parleytest.Cluster
	t       *testing.T
	front   *parley.Node
	workers []*parley.Node
}

func withWorkers(t *testing.T, handlers []unicast.Handler, f func(*testing.T, *workerPool)) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		p := &workerPool{Cluster: c, t: t, front: c.Start(parley.Config{Name: "front"})}
		p.add(handlers...)
		f(t, p)
	})
}

func (p *workerPool) add(handlers ...unicast.Handler) {
	for _, h := range handlers {
		w := p.Start(parley.Config{Name: fmt.Sprint("w", len(p.workers)+1), Handler: h,
			Cluster: cluster.Config{Tags: map[string]string{"role": "web"}}})
		must(p.t, w.Enter("workers"))
		p.workers = append(p.workers, w)
	}
	for _, w := range p.workers[len(p.workers)-len(handlers):] {
		p.awaitMember(p.front, w)
	}
}

func (p *workerPool) awaitMember(viewer, w *parley.Node) {
	must(p.t, viewer.Cluster.WaitForNode(p.within(time.Hour), w.Name(), cluster.GroupService+"workers"))
}

func (p *workerPool) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(p.t.Context(), d)
	p.t.Cleanup(cancel)
	return ctx
}

func (p *workerPool) send(options ...unicast.CallOption) (member string, err error) {
	err = p.front.Mail.Send(p.within(time.Hour), "@workers", "job", nil, append(options, unicast.ReportNode(&member))...)
	return member, err
}

// run starts concurrent callers that each send jobsPerCaller jobs. It counts successes by member and failures by
// outcome.
func (p *workerPool) run(callers, jobsPerCaller int, options ...unicast.CallOption) (counts map[string]int, took time.Duration) {
	counts, begun := make(map[string]int), time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for range jobsPerCaller {
				key, err := p.send(options...)
				if e, ok := errors.AsType[*unicast.Error](err); ok {
					key = e.Outcome.String()
				}
				mu.Lock()
				counts[key]++
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return counts, time.Since(begun)
}

// oneSlot returns one single-slot handler per duration. Each job takes that long.
func oneSlot(durations ...time.Duration) (handlers []unicast.Handler) {
	for _, d := range durations {
		var running atomic.Int32
		handlers = append(handlers, unicast.Limit(1, unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			defer running.Add(-1)
			if running.Add(1) > 1 {
				return nil, errors.New("over the limit")
			}
			select {
			case <-time.After(d):
			case <-ctx.Done():
			}
			return nil, ctx.Err()
		})))
	}
	return handlers
}

func returning(err error) unicast.Handler {
	return unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, err })
}

func wantUndelivered(t *testing.T, err, cause error, text string) {
	t.Helper()
	e, ok := errors.AsType[*unicast.Error](err)
	if !ok || e.Outcome != unicast.NotDelivered || cause != nil && !errors.Is(err, cause) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want NOT DELIVERED for %v with %q", err, cause, text)
	}
}

func TestGroupGivesJobsToFreeMembers(t *testing.T) {
	withWorkers(t, oneSlot(8*time.Second, 300*time.Millisecond, 300*time.Millisecond), func(t *testing.T, p *workerPool) {
		counts, took := p.run(12, 1)
		if counts["w1"] != 1 || counts["w2"]+counts["w3"] != 11 || took > 8100*time.Millisecond {
			t.Errorf("got %v in %v, want 1 job at w1 and 11 at the others within 8.1s", counts, took)
		}
		all, err := p.front.Mail.GroupStatsOf(t.Context(), "w1")
		if s := all["@workers"]; err != nil || s.Slots != 1 || s.Handled != 1 || s.Running != 0 || s.Waiting != 0 {
			t.Errorf("got stats %+v, %v; want one slot with one handled job", all, err)
		}
	})
}

// The workers are also the senders, so some jobs run locally.
func TestGroupKeepsAllMembersBusy(t *testing.T) {
	for name, job := range map[string]func(context.Context, *unicast.Messenger, int) error{
		"small": func(ctx context.Context, m *unicast.Messenger, _ int) error {
			return m.Send(ctx, "@role=web", "job", nil)
		},
		"large": func(ctx context.Context, m *unicast.Messenger, _ int) error {
			return m.Send(ctx, "@role=web", "job", make([]byte, 65<<10))
		},
		"many topics": func(ctx context.Context, m *unicast.Messenger, i int) error {
			return m.Send(ctx, "@role=web", fmt.Sprint(i), nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withWorkers(t, slices.Concat(oneSlot(time.Second, time.Second, time.Second), oneSlot(2*time.Second, 2*time.Second)), func(t *testing.T, p *workerPool) {
				begun := time.Now()
				var wg sync.WaitGroup
				for i := range 40 {
					wg.Go(func() {
						if err := job(p.within(time.Hour), p.workers[i%5].Mail, i); err != nil {
							t.Error(err)
						}
					})
				}
				wg.Wait()
				if took := time.Since(begun); took > 10200*time.Millisecond {
					t.Errorf("10 s of work took %v", took)
				}
			})
		})
	}
}

func TestGroupServesSendersFairly(t *testing.T) {
	withWorkers(t, oneSlot(time.Second), func(t *testing.T, p *workerPool) {
		other := p.Start(parley.Config{Name: "other"})
		var flood sync.WaitGroup
		flood.Go(func() { p.run(10, 1) })
		time.Sleep(time.Second / 2)
		for _, to := range []string{"@role=web", "w1"} {
			must(t, other.Mail.Send(p.within(3100*time.Millisecond), to, "job", nil))
		}
		flood.Wait()
	})
}

func TestGroupSharesEvenly(t *testing.T) {
	withWorkers(t, slices.Repeat([]unicast.Handler{returning(nil)}, 10), func(t *testing.T, p *workerPool) {
		jobs := testwait.Size(2000, 100_000)
		counts, _ := p.run(1, jobs)
		if len(counts) != 10 || slices.Max(slices.Collect(maps.Values(counts))) > jobs/10*11/10 {
			t.Errorf("got %v, want all 10 members within 10%% of an even share", counts)
		}
	})
}

func TestGroupAvoidsASlowMember(t *testing.T) {
	const quick = 2 * time.Millisecond
	withWorkers(t, oneSlot(10*quick, quick, quick, quick, quick), func(t *testing.T, p *workerPool) {
		p.run(2, 100)
		if counts, _ := p.run(2, 300); counts["w1"] == 0 || counts["w1"] >= 6 {
			t.Errorf("%v, want a few but under 1%% at w1", counts)
		}
	})
}

func TestGroupFailsOverWhatWasNotDelivered(t *testing.T) {
	for name, fault := range map[string]func(*workerPool){
		"killed":      func(p *workerPool) { p.run(2, 1); p.Kill("w1"); time.Sleep(time.Second / 2) }, // wait until the sender reads the reset
		"unreachable": func(p *workerPool) { p.Cut("w1") },
		"stopped":     func(p *workerPool) { p.Stop("w1") },
		"exited":      func(p *workerPool) { must(p.t, p.workers[0].Exit(p.t.Context(), "workers")) },
	} {
		t.Run(name, func(t *testing.T) {
			handlers := append(oneSlot(time.Millisecond, time.Millisecond), unicast.NewMux(), returning(unicast.ErrBusy))
			withWorkers(t, handlers, func(t *testing.T, p *workerPool) {
				fault(p)
				if counts, took := p.run(4, 5); counts["w2"] != 20 || took > time.Second/2 {
					t.Errorf("got %v in %v, want all 20 jobs at w2 within 0.5s", counts, took)
				}
			})
		})
	}
}

func TestGroupRepeatsOnlyIdempotentJobs(t *testing.T) {
	for _, c := range []struct {
		name        string
		options     []unicast.CallOption
		kills, runs int
	}{
		{"at most once", nil, 1, 1},
		{"idempotent", []unicast.CallOption{unicast.Idempotent}, 1, 2},
		{"poison", []unicast.CallOption{unicast.Idempotent}, 4, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			withWorkers(t, oneSlot(time.Second, time.Second, time.Second, time.Second), func(t *testing.T, p *workerPool) {
				var member string
				done := make(chan error, 1)
				go func() {
					var err error
					member, err = p.send(c.options...)
					done <- err
				}()
				var ran []string
				for ; len(done) == 0; time.Sleep(100 * time.Millisecond) {
					for _, w := range p.workers {
						if w.Mail.GroupStats()["@workers"].Running > 0 && !slices.Contains(ran, w.Name()) {
							if ran = append(ran, w.Name()); len(ran) <= c.kills {
								p.Kill(w.Name())
							}
						}
					}
				}
				e, failed := errors.AsType[*unicast.Error](<-done)
				if len(ran) != c.runs || member != ran[c.runs-1] || failed != (c.kills >= c.runs) || failed && e.Outcome != unicast.Unknown {
					t.Errorf("job ran at %v, reported %q, error %v; want %d runs", ran, member, e, c.runs)
				}
			})
		})
	}
}

func TestGroupPausesAFailingMember(t *testing.T) {
	broken := returning(errors.New("disk full"))
	withWorkers(t, []unicast.Handler{broken, broken}, func(t *testing.T, p *workerPool) {
		if counts, took := p.run(1, 30); counts["HANDLER FAILED"] != 30 || took > time.Second/2 {
			t.Errorf("with only failing members: got %v in %v, want 30 handler failures within 0.5s", counts, took)
		}
		if n := p.workers[0].Mail.GroupStats()["@workers"].Failed + p.workers[1].Mail.GroupStats()["@workers"].Failed; n != 30 {
			t.Errorf("30 messages ran %d times", n)
		}
		p.add(oneSlot(10 * time.Millisecond)...)
		if counts, _ := p.run(2, 40); counts["w3"] < 74 {
			t.Errorf("with a healthy member: got %v, want at least 74 jobs at w3", counts)
		}
	})
}

func TestGroupOwner(t *testing.T) {
	withWorkers(t, oneSlot(time.Second, time.Second, time.Second), func(t *testing.T, p *workerPool) {
		owners := func() (names []string) {
			for key := range 1000 {
				name, err := p.front.Mail.OwnerOf("@workers", fmt.Sprint(key))
				must(t, err)
				names = append(names, name)
			}
			return names
		}
		before := owners()
		if got := strings.Join(before[:8], " "); got != "w2 w3 w2 w2 w1 w1 w1 w2" {
			t.Errorf("the hash differs from that of other releases: %s", got)
		}
		p.add(oneSlot(time.Second)...)
		after, moved := owners(), 0
		for i := range after {
			if after[i] != before[i] {
				if moved++; after[i] != "w4" {
					t.Fatalf("a key moved from %s to %s", before[i], after[i])
				}
			}
		}
		if moved < 210 || moved > 290 {
			t.Errorf("%d of 1000 keys moved to the fourth member", moved)
		}
		key := slices.Index(after, "w4")
		owner := unicast.Owner(fmt.Sprint(key))
		if counts, _ := p.run(3, 1, owner); counts["w4"] != 3 {
			t.Errorf("got %v, want all 3 jobs at w4", counts)
		}
		if _, took := p.run(1, 3, owner, unicast.Key("once")); took > 1100*time.Millisecond {
			t.Errorf("three calls with one idempotency key took %v, want the time of one", took)
		}
		must(t, p.workers[3].Exit(t.Context(), "workers"))
		if counts, _ := p.run(2, 1, owner); counts[before[key]] != 2 {
			t.Errorf("after Exit: got %v, want both jobs at the previous owner", counts)
		}
	})
}

func TestGroupErrors(t *testing.T) {
	mux := unicast.NewMux()
	must(t, mux.Route("orders", oneSlot(time.Minute)[0]))
	withWorkers(t, []unicast.Handler{mux}, func(t *testing.T, p *workerPool) {
		mail, ctx := p.front.Mail, t.Context()
		for typo, meant := range map[string]string{"@wrokers": "@workers", "@role=wbe": "@role=web", "@web": "@role=web", "@w1": "w1"} {
			wantUndelivered(t, mail.Send(ctx, typo, "", nil), cluster.ErrEmptyGroup, "did you mean "+meant)
		}
		wantUndelivered(t, mail.Send(ctx, "workers", "", nil), cluster.ErrUnknownNode, "did you mean @workers")
		wantUndelivered(t, mail.Send(ctx, "@", "", nil), nil, "is empty")
		wantUndelivered(t, mail.Send(ctx, "@workers", "", nil, unicast.Key("k")), nil, "also set an owner")
		wantUndelivered(t, mail.Send(ctx, "w1", "", nil, unicast.Owner("k")), nil, "requires a group")
		if dials := mail.Stats().Dials; dials != 0 {
			t.Errorf("got %d dials, want none for errors that are detected locally", dials)
		}
		if p.front.Enter("role=web") == nil || p.front.Enter("a b") == nil {
			t.Error("Enter accepted a tag or an invalid name")
		}
		wantUndelivered(t, mail.Push(ctx, "@workers", "oders", nil), unicast.ErrNoListener, `did you mean "orders"`)
		must(t, mail.Push(ctx, "@workers", "orders", nil))
		wantUndelivered(t, mail.Send(ctx, "@workers", "orders", nil), unicast.ErrBusy, "no free slot at 1 of 1 members")
		wantUndelivered(t, mail.Send(ctx, "@workers", "orders", nil, unicast.TTL(time.Second)), unicast.ErrExpired, "")

		time.AfterFunc(time.Second, func() { p.front.Enter("late") })
		must(t, p.workers[0].Cluster.WaitForNode(p.within(time.Hour), "@late", unicast.ServiceRep))
	})
}

func TestGroupPushPingAndStream(t *testing.T) {
	var pushes atomic.Int32
	mux := unicast.NewMux()
	must(t, mux.Func("*", func(_ context.Context, m unicast.Message) ([]byte, error) {
		if m.Kind == codec.KindPush && m.Group == "@workers" && string(m.Body) == "hi" {
			pushes.Add(1)
		}
		return nil, nil
	}))
	must(t, mux.RouteStream("*", unicast.StreamHandlerFunc(func(ctx context.Context, _ *unicast.Stream) error {
		<-ctx.Done()
		return nil
	})))
	withWorkers(t, []unicast.Handler{mux, unicast.Limit(1, mux), unicast.NewMux(), mux}, func(t *testing.T, p *workerPool) {
		p.Kill("w4")
		streams := make(map[string]int)
		for range 6 {
			must(t, p.front.Mail.Push(t.Context(), "@workers", "", []byte("hi")))
			var member string
			if _, err := p.front.Mail.Ping(t.Context(), "@workers", unicast.ReportNode(&member)); err != nil || member == "" {
				t.Errorf("ping: %q, %v", member, err)
			}
			s, err := p.front.Mail.Stream(t.Context(), "@workers", "")
			must(t, err)
			streams[s.Node()]++
		}
		time.Sleep(time.Millisecond)
		if pushes.Load() != 6 || streams["w1"] != 3 || streams["w2"] != 3 {
			t.Errorf("got %d pushes and streams %v, want 6 pushes and 3 streams each at w1 and w2", pushes.Load(), streams)
		}
	})
}

func TestGroupExitWaitsForItsJobs(t *testing.T) {
	withWorkers(t, oneSlot(time.Second), func(t *testing.T, p *workerPool) {
		must(t, p.front.Mail.Push(t.Context(), "@workers", "job", nil))
		begun := time.Now()
		if err := p.workers[0].Exit(p.within(time.Millisecond), "workers"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Exit during a job returned %v, want DeadlineExceeded", err)
		}
		must(t, p.workers[0].Exit(t.Context(), "@workers"))
		if took := time.Since(begun); took < 990*time.Millisecond {
			t.Errorf("Exit returned after %v, before the 1s job finished", took)
		}
	})
}

func TestGroupWaitingJobsReachANewMember(t *testing.T) {
	withWorkers(t, oneSlot(time.Hour), func(t *testing.T, p *workerPool) {
		must(t, p.front.Mail.Push(t.Context(), "@workers", "job", nil))
		var waiting sync.WaitGroup
		waiting.Go(func() {
			if counts, _ := p.run(3, 1); counts["w2"] != 3 {
				t.Errorf("got %v, want all 3 jobs at w2", counts)
			}
		})
		time.Sleep(time.Second)
		p.add(oneSlot(time.Second)...)
		waiting.Wait()
	})
}

func TestGroupThroughARelay(t *testing.T) {
	withWorkers(t, oneSlot(time.Second), func(t *testing.T, p *workerPool) {
		p.Start(parley.Config{Name: "relay"})
		p.CutLink("front", "w1")
		if counts, took := p.run(3, 1); counts["w1"] != 3 {
			t.Errorf("got %v in %v, want 3 jobs at w1", counts, took)
		}
	})
}

func TestGroupFeed(t *testing.T) {
	withWorkers(t, oneSlot(0, 0), func(t *testing.T, p *workerPool) {
		for _, w := range p.workers {
			must(t, friend.Of(w.Mail).Reserve("$test", func(ctx context.Context, _ string, body []byte) ([]byte, error) {
				release, err := friend.Of(w.Mail).Slots("", "job").Acquire(ctx) // the job already holds this slot
				if err == nil {
					release()
				}
				return append(body, wiring.OriginOf(ctx).Group...), err
			}))
		}
		for want, cfg := range map[string]wiring.FeedConfig{
			"w2@workers": {Group: "@workers", Avoid: []string{"w1"}},
			"w1@label":   {Group: "@label", Members: []string{"w1"}, Avoid: []string{"w1"}},
		} {
			cfg.Topic, cfg.Reserved = "job", "$test"
			mail, pulled := friend.Of(p.front.Mail), make(chan struct{})
			cfg.PullStored = func(take func() []wiring.Claim) {
				take()[0].Release()
				close(pulled)
			}
			unused := mail.Feed(cfg)
			unused.Offer(1, 0)
			<-pulled
			unused.Close()

			// The unused claim's slot must be released immediately, not by its lease expiring.
			reply, member, err := feedtest.SendStored(p.within(100*time.Millisecond), mail, cfg, []byte(want[:2]))
			if string(reply) != want || member != want[:2] {
				t.Errorf("%q from %q, %v; want %q", reply, member, err, want)
			}
		}
	})
}

// issue returns a new identity directory.
func issue(t *testing.T, ca *pki.Authority, name string) string {
	dir := t.TempDir()
	_, err := ca.Issue(dir, name, pki.Leaf{})
	must(t, err)
	must(t, os.WriteFile(filepath.Join(dir, pki.FileGossipKeys), []byte(strings.Repeat("Ab", 21)+"A=\n"), 0o600))
	return dir
}

func TestGroupPolicy(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		ca, err := pki.NewAuthority("test", pki.AuthorityConfig{})
		must(t, err)
		start := func(name, policy string) *parley.Node {
			dir := issue(t, ca, name)
			must(t, os.WriteFile(filepath.Join(dir, pki.FilePolicy), []byte(policy), 0o600))
			return c.Start(parley.Config{Name: name, Identity: dir, Handler: oneSlot(time.Second)[0],
				Cluster: cluster.Config{Tags: map[string]string{"role": "web"}}})
		}
		p := &workerPool{Cluster: c, t: t, front: start("front", "node:w* enter @workers role=web")}
		if err := p.front.Enter("workers"); !errors.Is(err, cluster.ErrMayNotEnter) {
			t.Errorf("Enter returned %v, want ErrMayNotEnter", err)
		}
		guest := start("guest", "node:* enter *")
		must(t, guest.Enter("workers"))
		p.awaitMember(p.front, guest)
		for _, group := range []string{"@workers", "@role=web"} {
			wantUndelivered(t, p.front.Mail.Send(t.Context(), group, "job", nil), cluster.ErrEmptyGroup, "policy")
		}
		w1 := start("w1", "node:front send job")
		must(t, w1.Enter("workers"))
		p.awaitMember(p.front, w1)
		if counts, _ := p.run(3, 1); counts["w1"] != 3 {
			t.Errorf("got %v, want all 3 jobs at w1", counts)
		}
		wantUndelivered(t, p.front.Mail.Push(t.Context(), "@workers", "job", make([]byte, 65<<10)), unicast.ErrForbidden, "")

		must(t, os.WriteFile(filepath.Join(p.front.Cluster.Identity().Dir(), pki.FilePolicy), []byte("node:guest enter workers"), 0o600))
		must(t, p.front.Cluster.ReloadIdentity())
		if counts, _ := p.run(2, 1); counts["guest"] != 2 {
			t.Errorf("after the policy change: got %v, want both jobs at guest", counts)
		}
	})
}

// More topics are waiting than Config.InFlight allows to queue at the member.
func TestGroupPollsWhenQueuesAreExhausted(t *testing.T) {
	for _, inFlight := range [][2]int{{1, 256}, {8, 8}, {256, 8}} {
		simulate(t, func(t *testing.T, c *parleytest.Cluster) {
			w := c.Start(parley.Config{Name: "w", Handler: oneSlot(100 * time.Millisecond)[0], Mail: unicast.Config{InFlight: inFlight[1]}})
			must(t, w.Enter("workers"))
			front := c.Start(parley.Config{Name: "front", Mail: unicast.Config{InFlight: inFlight[0]}})
			var wg sync.WaitGroup
			for topic := range 12 {
				wg.Go(func() {
					if err := front.Mail.Send(t.Context(), "@workers", fmt.Sprint(topic), nil); err != nil {
						t.Errorf("InFlight %v: %v", inFlight, err)
					}
				})
			}
			wg.Wait()
		})
	}
}

// elastic is a handler whose slots can be replaced.
type elastic struct {
	unicast.Handler
	slots atomic.Pointer[unicast.Slots]
}

func (e *elastic) Slots(_, _ string) *unicast.Slots { return e.slots.Load() }

func TestGroupFollowsItsLimiter(t *testing.T) {
	e := &elastic{Handler: returning(nil)}
	withWorkers(t, []unicast.Handler{e}, func(t *testing.T, p *workerPool) {
		for _, change := range []func(){func() { e.slots.Load().Resize(1) }, func() { e.slots.Store(nil) }} {
			e.slots.Store(unicast.NewSlots(0))
			time.AfterFunc(time.Second, change)
			if counts, took := p.run(2, 1); counts["w1"] != 2 || took < time.Second || took > 1500*time.Millisecond {
				t.Errorf("got %v in %v, want 2 jobs at w1 after 1s to 1.5s", counts, took)
			}
		}
	})
}

func TestGroupSlotOfPartitionedSenderExpires(t *testing.T) {
	withWorkers(t, oneSlot(time.Second), func(t *testing.T, p *workerPool) {
		must(t, p.front.Mail.Push(t.Context(), "@workers", "job", nil))
		var waiting sync.WaitGroup
		waiting.Go(func() { p.front.Mail.Send(t.Context(), "@workers", "job", nil) })
		time.Sleep(time.Second / 2)
		p.Cut("front")
		must(t, p.workers[0].Mail.Send(p.within(2600*time.Millisecond), "@workers", "job", nil))
		waiting.Wait()
	})
}

func TestGroupFailsOverFromARelayedMember(t *testing.T) {
	withWorkers(t, oneSlot(100*time.Millisecond, 100*time.Millisecond), func(t *testing.T, p *workerPool) {
		p.CutLink("front", "w1")
		if counts, _ := p.run(2, 50); counts["w1"] == 0 {
			t.Fatal("nothing was relayed: ", counts)
		}
		p.Kill("w1")
		time.Sleep(time.Second / 2) // wait until the sender reads the reset
		if counts, took := p.run(1, 4); counts["w2"] != 4 || took > time.Second {
			t.Errorf("got %v in %v, want 4 jobs at w2 within 1s", counts, took)
		}
	})
}

// Every node samples its GroupStats periodically, so their cost must not grow with the cluster.
func TestGroupStatsReadOnlyTheNodesOwnGroups(t *testing.T) {
	withWorkers(t, []unicast.Handler{returning(nil), returning(nil)}, func(t *testing.T, p *workerPool) {
		w1, w2 := p.workers[0], p.workers[1]
		const groups = 200
		for i := range groups {
			must(t, w2.Enter(fmt.Sprint("other", i)))
		}
		must(t, w1.Cluster.WaitForNode(p.within(time.Hour), "w2", fmt.Sprint(cluster.GroupService, "other", groups-1)))

		var stats map[string]unicast.GroupStats
		if allocs := testing.AllocsPerRun(100, func() { stats = w1.Mail.GroupStats() }); allocs >= groups {
			t.Errorf("GroupStats made %v allocations, want fewer than one per foreign group", allocs)
		}
		if got := slices.Collect(maps.Keys(stats)); !slices.Equal(got, []string{"@workers"}) {
			t.Errorf("w1 reports groups %v, want only @workers", got)
		}
		must(t, w2.Cluster.Exit("workers"))
		if got := len(w2.Mail.GroupStats()); got != groups {
			t.Errorf("w2 reports %d groups, want %d", got, groups)
		}
	})
}

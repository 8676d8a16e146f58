package doctor

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// startFarm starts node1 with an outbox, and node2 and node3 as workers of @pool with two slots each. A job takes a second.
func startFarm(s *site, options ...option) {
	work := func(_ int, c *parley.Config) {
		c.Handler = parley.Limit(2, parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
			if m.Topic == "endless" {
				<-ctx.Done()
			}
			time.Sleep(time.Second)
			return nil, nil
		}))
	}
	s.up(3, slices.Concat([]option{stores(s, 1), work}, options)...)
	s.check(s.nodes[2].Enter("pool"))
	s.check(s.nodes[3].Enter("pool"))
	time.Sleep(2 * time.Second)
}

// startSplitFarm starts a farm, and cuts node1 off from the workers once it knows them.
func startSplitFarm(s *site) {
	startFarm(s)
	for _, worker := range []string{"node2", "node3"} {
		s.check(s.nodes[1].Cluster.WaitForNode(s.Context(), worker, cluster.GroupService+"pool"))
	}
	s.cut(2)
}

// produce stores jobs on node1 at a fixed rate. It returns while the last ones are running.
func produce(s *site, group string, perSecond int, d time.Duration) {
	for range d / time.Second {
		time.Sleep(time.Second / 2)
		storeJobs(s, 1, group, perSecond, outbox.Options{})
		time.Sleep(time.Second / 2)
	}
}

// flood calls a group from node1 at three times the workers' capacity. It returns while the last calls are still
// waiting.
func flood(s *site, group string) {
	const perSecond = 12
	for range 20*perSecond + 4 {
		go func() {
			ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
			defer cancel()
			_ = s.nodes[1].Mail.Send(ctx, group, "job", nil)
		}()
		time.Sleep(time.Second / perSecond)
	}
}

// describeGroup returns the state of g, the states of its workers, and its advice. "!" marks a problem.
func describeGroup(g Group) string {
	flag := map[bool]string{true: "!"}
	text := fmt.Sprint(g.Name, " ", g.State, flag[g.Problem])
	for _, w := range g.Workers {
		text += fmt.Sprint(" ", w.Name, "=", w.State, flag[w.Problem])
	}
	return strings.TrimSpace(Plain(fmt.Sprintf("%s | %d busy, %d free | %s %s", text, g.Busy, g.Free, g.Why, g.Command)))
}

func TestGroupStates(t *testing.T) {
	frozen := status.Handler{Groups: []string{"@pool"}, Topics: []string{"*"}, Slots: 2, Ready: 2, Trouble: failing.Frozen}
	for name, c := range map[string]struct {
		plant func(*site)
		want  string
	}{
		"idle": {func(s *site) { startFarm(s) }, `@pool idle node2=idle node3=idle \| 0 busy, 4 free \|`},
		"flowing": {func(s *site) {
			startFarm(s)
			produce(s, "@pool", 1, time.Minute)
		}, `@pool flowing node2=(flowing|idle) node3=(flowing|idle) \| 1 busy, 3 free \|`},
		"a large batch is no problem": {func(s *site) {
			startFarm(s)
			storeJobs(s, 1, "@pool", 600, outbox.Options{})
			time.Sleep(100*time.Second + time.Second/2)
		}, `@pool busy node2=busy node3=busy \| 4 busy, 0 free \|`},
		"falling behind": {func(s *site) {
			startFarm(s)
			produce(s, "@pool", 8, 3*time.Minute)
		}, `@pool falling_behind! node2=overloaded! node3=overloaded! \| 4 busy, 0 free \| Jobs are waiting for slots.*`},
		"overloaded": {func(s *site) {
			startFarm(s)
			flood(s, "@pool")
		}, `@pool overloaded! node2=overloaded! node3=overloaded! \| 4 busy, 0 free \| \d+ calls waited too long.*`},
		"no workers": {func(s *site) {
			s.up(2, stores(s, 1))
			storeJobs(s, 1, "@pool", 3, outbox.Options{})
		}, `@pool no_workers! \| 0 busy, 0 free \| .* parley listen --group pool --exec COMMAND`},
		"the workers are behind a partition": {func(s *site) {
			startSplitFarm(s)
			storeJobs(s, 1, "@pool", 1, outbox.Options{})
		}, `@pool workers_unreachable! .* node2 and node3 are down or cut off from node1\..* parley listen --group pool --exec COMMAND`},
		"the only node with the tag has failed": {func(s *site) {
			s.up(3, stores(s, 1), on(3, func(c *parley.Config) { c.Cluster.Tags = map[string]string{"role": "web"} }))
			s.kill(3)
			time.Sleep(time.Minute)
			storeJobs(s, 1, "@role=web", 1, outbox.Options{})
		}, `@role=web workers_unreachable! .* node3 is down or cut off from node1\..* parley tags set role=web`},
		"the workers have left": {func(s *site) {
			startFarm(s)
			s.check(s.nodes[2].Shutdown(s.Context()))
			s.check(s.nodes[3].Shutdown(s.Context()))
			time.Sleep(time.Minute)
			storeJobs(s, 1, "@pool", 1, outbox.Options{})
		}, `@pool no_workers! .* No live node is in the group\..*`},
		"no workers for a delayed job": {func(s *site) {
			s.up(2, stores(s, 1))
			storeJobs(s, 1, "@pool", 1, outbox.Options{At: time.Now().Add(time.Hour)})
		}, `@pool no_workers \| 0 busy, 0 free \|`},
		"no node has the tag": {func(s *site) {
			s.up(2, stores(s, 1))
			storeJobs(s, 1, "@role=web", 1, outbox.Options{})
		}, `@role=web no_workers! .* parley tags set role=web`},
		"no node has a tag that needs quotes": {func(s *site) {
			s.up(2, stores(s, 1))
			storeJobs(s, 1, "@city=New York", 1, outbox.Options{})
		}, `@city=New York no_workers! .* parley tags set KEY=VALUE`},
		"tag group before its first job": {func(s *site) {
			s.up(2, stores(s, 1), on(2, func(c *parley.Config) { c.Cluster.Tags = map[string]string{"role": "web"} }))
			storeJobs(s, 1, "@role=web", 1, outbox.Options{At: time.Now().Add(time.Hour)})
		}, `@role=web idle node2=idle \| 0 busy, 0 free \|`},
		"no handler for the topic": {func(s *site) {
			startFarm(s, func(_ int, c *parley.Config) { c.Handler = unicast.NewMux() })
			storeJobs(s, 1, "@pool", 1, outbox.Options{})
			time.Sleep(10 * time.Second)
		}, `@pool blocked! node2=idle node3=idle .* parley outbox ls --agent node1 --node @pool`},
		"no handler for one of two topics": {func(s *site) {
			startFarm(s, func(_ int, c *parley.Config) {
				mux := unicast.NewMux()
				mux.Route("job", c.Handler)
				c.Handler = mux
			})
			_, err := s.nodes[1].Outbox.Put(s.Context(), "@pool", "typo", nil, outbox.Options{})
			s.check(err)
			produce(s, "@pool", 1, time.Minute)
		}, `@pool blocked! .* rejecting or deferring the waiting jobs of some topic.*`},
		"one job is deferred while long ones run": {func(s *site) {
			startFarm(s, func(_ int, c *parley.Config) {
				c.Handler = parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
					if len(m.Body) > 0 {
						return nil, outbox.ErrNotNow
					}
					<-ctx.Done()
					return nil, nil
				})
			})
			storeJobs(s, 1, "@pool", 2, outbox.Options{})
			_, err := s.nodes[1].Outbox.Put(s.Context(), "@pool", "job", []byte("later"), outbox.Options{})
			s.check(err)
			time.Sleep(8 * time.Second)
		}, `@pool flowing .*`},
		"a listener of another group also serves the agent's groups": {func(s *site) {
			startFarm(s)
			friend.Of(s.nodes[3]).Status().SetAgentGroups([]string{"@pool"})
			s.reportHandler(3, status.Handler{Groups: []string{"@other"}, Trouble: failing.Frozen})
		}, `@pool stuck! node3=stuck! node2=idle .*`},
		"just entered": {func(s *site) {
			startFarm(s)
			storeJobs(s, 1, "@pool", 4, outbox.Options{})
			time.Sleep(3 * time.Second)
		}, `@pool flowing node2=flowing node3=flowing \| 0 busy, 4 free \|`},
		"the only handler cannot run": {func(s *site) {
			s.up(2, stores(s, 1))
			s.reportHandler(2, status.Handler{Groups: []string{"@pool"}, Slots: 1, Down: true})
			storeJobs(s, 1, "@pool", 1, outbox.Options{})
			time.Sleep(2 * stuckTime)
			if got := rows(s.examine(1, Query{})); !strings.Contains(got, "Its handler on node2 cannot run") {
				s.Errorf("the findings are %s", got)
			}
		}, `@pool crashing! node2=crashing! .* parley info node2`},
		"an agent's ungrouped handler is stuck": {func(s *site) {
			startFarm(s)
			for i, groups := range map[int][]string{2: {"@pool"}, 3: nil} {
				friend.Of(s.nodes[i]).Status().SetAgentGroups(groups)
				s.reportHandler(i, status.Handler{Trouble: failing.Frozen})
			}
		}, `@pool stuck! node2=stuck! node3=idle .*`},
		"an agent without a listener adds no capacity": {func(s *site) {
			startFarm(s, on(3, func(c *parley.Config) { c.Handler = unicast.NewMux() }))
			friend.Of(s.nodes[3]).Status().SetAgentGroups([]string{"@pool"})
			storeJobs(s, 1, "@pool", 100, outbox.Options{})
			time.Sleep(3*time.Second + time.Second/2)
		}, `@pool busy node2=busy node3=idle \| 2 busy, 0 free \|`},
		"a job keeps failing": {func(s *site) {
			startFarm(s, handles(func() error { return errors.New("bad input") }))
			storeJobs(s, 1, "@pool", 1, outbox.Options{})
			time.Sleep(2 * time.Minute)
		}, `@pool failing_a_job! .* parley outbox ls --agent node1 --node @pool`},
		"one worker is stuck": {func(s *site) {
			startFarm(s)
			s.reportHandler(3, frozen)
		}, `@pool stuck! node3=stuck! node2=idle \| 0 busy, 2 free \| node3 is stuck. parley info node3`},
		"another group's handler is stuck": {func(s *site) {
			startFarm(s)
			friend.Of(s.nodes[3]).Status().SetAgentGroups(nil)
			friend.Of(s.nodes[3]).Status().SetHandlers(func() []status.Handler {
				return []status.Handler{{Groups: []string{"@other"}, Trouble: failing.Frozen}, {Groups: []string{"@pool"}}}
			})
		}, `@pool idle node2=idle node3=idle \| 0 busy, 4 free \|`},
		"an event handler is failing": {func(s *site) {
			startFarm(s, handles(func() error { return errors.New("bad input") }))
			s.check(s.nodes[3].Cluster.Exit("pool"))
			_ = s.nodes[1].Mail.Send(s.Context(), "@pool", "job", nil)
			s.reportHandler(2, status.Handler{EventHandler: 1, Trouble: status.Failing})
			time.Sleep(2 * time.Second)
		}, `@pool idle node2=idle .*`},
		"failing": {func(s *site) {
			startFarm(s, on(2, func(c *parley.Config) { handles(func() error { return errors.New("no database") })(2, c) }))
			s.check(s.nodes[3].Cluster.Exit("pool"))
			produce(s, "@pool", 1, 10*time.Second)
		}, `@pool failing! node2=failing! .* parley info node2`},
		"one worker does not respond": {func(s *site) {
			startFarm(s)
			s.mute(3)
		}, `@pool not_responding! node3=not_responding! node2=idle \| 0 busy, 2 free \| .* parley trace --dry-run node3`},
		"workers that report no activity": {func(s *site) {
			startFarm(s)
			s.alter(2, func(*status.Report) {})
			s.alter(3, func(*status.Report) {})
		}, `@pool unknown node2=unknown node3=unknown \| 0 busy, 0 free \|`},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site) {
				c.plant(s)
				groups := s.examine(1, Query{Work: true}).Work.Groups
				if len(groups) != 1 {
					s.Fatalf("got the groups %+v, want one", groups)
				}
				if got := describeGroup(groups[0]); !regexp.MustCompile("^" + c.want + "$").MatchString(got) {
					s.Errorf("got  %s\nwant %s", got, c.want)
				}
			})
		})
	}
}

func TestDrainingBatchesAreNotAProblem(t *testing.T) {
	simulate(t, func(s *site) {
		startFarm(s)
		for range 2 {
			storeJobs(s, 1, "@pool", 360, outbox.Options{}) // work for 90 seconds
			for range 20 {
				time.Sleep(5 * time.Second)
				if g := s.examine(1, Query{Work: true}).Work.Groups[0]; g.Problem {
					s.Fatalf("%s, with the history %v", describeGroup(g), g.History)
				}
			}
		}
	})
}

func TestIsolatingWorkerIsMarked(t *testing.T) {
	g := Group{Name: "@pool", StoredAt: []string{"node1"}, Jobs: backlog.Jobs{Running: 1, Isolated: 1}, isolatedAt: []string{"b"}, Size: 2}
	g.Workers = []Worker{{Name: "a", Load: &backlog.Load{Slots: 4, Free: 4}}, {Name: "b", Load: &backlog.Load{Slots: 4, Busy: 1, Free: 3}}}
	g.assess(nil)
	if got, want := describeGroup(g), "@pool isolating_a_job! b=isolating_a_job! a=idle |"; !strings.HasPrefix(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestWaitingJobsWhileNothingRuns(t *testing.T) {
	for _, c := range []struct {
		seconds float64
		load    backlog.Load
		want    string
	}{
		{0, backlog.Load{Slots: 4, Free: 4}, "@pool waiting_to_retry a=idle"},
		{1, backlog.Load{Slots: 4, Free: 4}, "@pool waiting a=idle"},
		{61, backlog.Load{Slots: 4, Free: 4}, "@pool blocked! a=idle"},
		{1, backlog.Load{Slots: 4, Trouble: string(status.Starting)}, "@pool starting a=starting"},
		{61, backlog.Load{Slots: 4, Trouble: string(status.Starting)}, "@pool starting! a=starting"},
		{61, backlog.Load{Slots: 4, Busy: 4}, "@pool busy a=busy"}, // with the work of another group
	} {
		g := Group{Name: "@pool", Jobs: backlog.Jobs{Waiting: 1, OldestSeconds: c.seconds}, Size: 1, Reported: 1, Busy: c.load.Busy}
		g.Workers = []Worker{{Name: "a", Load: &c.load}}
		if g.assess(nil); !strings.HasPrefix(describeGroup(g), c.want+" |") {
			t.Errorf("got %s, want %s", describeGroup(g), c.want)
		}
	}
}

func TestGroupFigures(t *testing.T) {
	simulate(t, func(s *site) {
		startFarm(s, stores(s, 2))
		produce(s, "@pool", 3, 90*time.Second)
		if g := s.examine(3, Query{Work: true}).Work.Groups[0]; g.Rate < 2.8 || g.Rate > 3.2 || g.Size != 2 || g.Reported != 2 {
			s.Errorf("at three jobs a second: %+v", g)
		}

		// The history is recorded even without a viewer, and is summed over the outboxes.
		storeJobs(s, 1, "@video", 5, outbox.Options{})
		time.Sleep(2 * status.Step)
		storeJobs(s, 2, "@video", 2, outbox.Options{})
		time.Sleep(2 * status.Step)
		g := s.examine(3, Query{Work: true}).Work.Groups[0]
		if !slices.Equal(g.History, []uint64{5, 5, 7, 7}) || !slices.Equal(g.StoredAt, []string{"node1", "node2"}) {
			s.Errorf("%s has the history %v, on %v", g.Name, g.History, g.StoredAt)
		}

		_, err := s.nodes[1].Outbox.Put(s.Context(), "@pool", "endless", nil, outbox.Options{})
		s.check(err)
		time.Sleep(20 * time.Minute)
		groups := s.examine(3, Query{Work: true}).Work.Groups
		if len(groups[0].History) != status.Steps {
			s.Errorf("after 20 minutes, the history has %d values", len(groups[0].History))
		}
		pool := groups[1]
		if quiet := pool.Workers[0].Load.QuietSeconds + pool.Workers[1].Load.QuietSeconds; pool.Rate != 0 || quiet < 1180 || quiet > 1220 {
			s.Errorf("with one endless job, the rate is %v, and nothing has finished for %v s", pool.Rate, quiet)
		}
	})
}

func TestStoredMessagesForNodes(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3, stores(s, 1), stores(s, 2))
		storeJobs(s, 1, "archive", 2, outbox.Options{})
		storeJobs(s, 2, "archive", 3, outbox.Options{})
		storeJobs(s, 2, "gone", 1, outbox.Options{TTL: time.Second})
		storeJobs(s, 2, "@gone", 1, outbox.Options{TTL: time.Second})
		time.Sleep(time.Minute)
		w := s.examine(3, Query{Work: true}).Work
		if len(w.Queues) != 1 || w.NodeDeadLetters != 1 {
			s.Fatalf("got %+v, want 1 queue and 1 dead letter", w)
		}
		if q := w.Queues[0]; q.Messages != 5 || !q.Stuck || q.Why != "the receiver is offline" || !slices.Equal(q.StoredAt, []string{"node1", "node2"}) {
			s.Errorf("got %+v, want 5 stuck messages for an offline receiver", q)
		}
	})
}

func TestEmptyGroupIsOneFinding(t *testing.T) {
	simulate(t, func(s *site) {
		startFarm(s, stores(s, 2))
		storeJobs(s, 1, "@pol", 2, outbox.Options{})
		storeJobs(s, 2, "@pol", 1, outbox.Options{})
		time.Sleep(stuckTime + time.Second)
		want := "WARN outbox_stuck @pol has no workers | No live node is in the group. node1 and node2 keep 3 jobs for it on disk. " +
			"A group with a similar name is @pool. | "
		if got := rows(s.examine(3, Query{})); !strings.HasPrefix(got, want) || strings.Count(got, "\n") != 1 {
			s.Errorf("got  %swant %s", got, want)
		}

		s.check(s.nodes[3].Enter("pol"))
		time.Sleep(10 * time.Second)
		if got := rows(s.examine(3, Query{})); got != "" {
			s.Errorf("after following the advice: %s", got)
		}
	})
}

func TestPartitionIsNotAnEmptyGroup(t *testing.T) {
	const knownWorkers = "The group has no reachable worker: node2 and node3 are down or cut off from node1."
	const startWorker = "To start a worker, run this on a node that node1 can reach"
	for name, c := range map[string]struct {
		split                func(*site)
		group, cause, advice string
	}{
		"known workers": {startSplitFarm, "@pool", knownWorkers, startWorker},
		"tagged workers": {func(s *site) {
			s.up(3, stores(s, 1), func(i int, c *parley.Config) { c.Cluster.Tags = map[string]string{"web": fmt.Sprint(i > 1)} })
			s.cut(2)
		}, "@web=true", knownWorkers, "run this on a node that node1 can reach and that has a listener for the jobs' topics"},
		"a worker has entered since": {func(s *site) {
			s.up(3, stores(s, 1))
			s.cut(2)
			s.check(s.nodes[2].Enter("pool"))
		}, "@pool", "No node that node1 can reach is in the group, but node2 and node3 are down or cut off, and may have entered it.", startWorker},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site) {
				c.split(s)
				storeJobs(s, 1, c.group, 1, outbox.Options{})
				time.Sleep(stuckTime + time.Second)
				want := c.group + " has no reachable workers | " + c.cause
				for _, q := range []Query{{}, {Gather: true}} {
					if got := rows(s.examine(1, q)); !strings.Contains(got, want) || !strings.Contains(got, c.advice) {
						s.Errorf("for %+v, got\n%swant %s\nand %s", q, got, want, c.advice)
					}
				}
			})
		})
	}
}

func TestLeafWithoutAHomeClaimsNothingAboutReceivers(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(2, s.secured)
		s.hide(3)
		s.start(3, s.secured, stores(s, 3))
		time.Sleep(10 * time.Second)
		s.cut(3)
		s.check(s.nodes[2].Enter("pool"))
		storeJobs(s, 3, "@pool", 1, outbox.Options{})
		storeJobs(s, 3, "@nightly", 1, outbox.Options{At: time.Now().Add(time.Hour)})
		storeJobs(s, 3, "node1", 1, outbox.Options{})
		time.Sleep(stuckTime + time.Second)

		v := s.examine(3, Query{Work: true})
		if len(v.Work.Groups) != 2 || len(v.Work.Queues) != 1 {
			s.Fatalf("got %+v", v.Work)
		}
		for i, want := range []string{"@pool unknown! | 0 busy, 0 free | node3 is a leaf without a home", "@nightly unknown |"} {
			if got := describeGroup(v.Work.Groups[i]); !strings.HasPrefix(got, want) {
				s.Errorf("got  %s\nwant %s", got, want)
			}
		}
		if why := v.Work.Queues[0].Why; !isSenderCutOff(why) {
			s.Errorf("the messages for node1 wait because %q", why)
		}
		if got := rows(v); strings.Contains(got, "no workers") || !strings.Contains(got, "cannot deliver to @pool | The reason: the sender has no home") {
			s.Errorf("the findings are %s", got)
		}
	})
}

func TestBusyQueuesDoNotHideAnEmptyGroup(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(2, stores(s, 1), on(2, func(c *parley.Config) {
			c.Handler = parley.HandlerFunc(func(ctx context.Context, _ parley.Message) ([]byte, error) {
				<-ctx.Done()
				return nil, nil
			})
		}))
		for i := range 20 {
			s.check(s.nodes[2].Enter(fmt.Sprint("busy", i)))
			storeJobs(s, 1, fmt.Sprint("@busy", i), 2, outbox.Options{})
		}
		storeJobs(s, 1, "@video", 1, outbox.Options{})
		time.Sleep(stuckTime + time.Second)
		if got := rows(s.examine(1, Query{})); !strings.Contains(got, "@video has no workers") {
			s.Errorf("got %q", got)
		}
	})
}

func TestUncountedSharedOutboxIsNotShownAsEmpty(t *testing.T) {
	simulate(t, func(s *site) {
		startFarm(s, func(_ int, c *parley.Config) { c.Inbox.OutboxAt = "node1" })
		friend.Of(s.nodes[1]).Status().SetSharedOutbox(s.nodes[1].Outbox)
		if w := s.examine(2, Query{Work: true}).Work; w.SharedUncounted || w.Groups[0].State != idle {
			s.Errorf("with the host: %+v", w)
		}
		s.mute(1)
		if w := s.examine(2, Query{Work: true}).Work; !w.SharedUncounted || w.Groups[0].State != unknownState {
			s.Errorf("without a report from the host: %+v", w)
		}
	})
}

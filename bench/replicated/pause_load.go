package main

import (
	"log"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	loadCallers   = 8
	partitionTime = 5 * time.Second // several election timeouts
	loadMargin    = time.Second / 2 // how long the load runs before and after an event
)

// A subject is one program's outbox, with a remote producer and worker.
type subject struct {
	title  string
	rig    *rig.Rig
	box    *outbox
	queue  *queue
	pauses map[string]figures.Series // by the title of the event
}

// An event happens to an outbox under load. It returns when all servers are current again.
type event struct {
	title string
	cause func(*subject)
}

var events = []event{
	{"no event", func(*subject) { time.Sleep(2 * time.Second) }},
	{"a cut-off follower returns", (*subject).cutOffFollower},
	{"graceful restart of the leader", (*subject).restartLeader},
}

func measurePausesUnderLoad(r *rig.Rig, o options) {
	if os.Geteuid() != 0 {
		log.Print("skipping pause-load, which needs root for its network namespaces")
		return
	}
	subjects := []*subject{newSubject("this version", r)}
	if o.baseline != "" {
		baseline := rig.New(o.baseline)
		defer baseline.Close()
		subjects = append(subjects, newSubject("baseline", baseline))
	}
	titles := []string{"longest call, seconds"}
	for _, s := range subjects {
		defer s.box.close()
		titles = append(titles, s.title)
	}

	figures.PrintHead(1, titles...)
	for _, e := range events {
		for round := range o.rounds {
			for _, s := range rig.InTurn(subjects, round) {
				s.pauses[e.title] = append(s.pauses[e.title], s.longestCallDuring(e).Seconds())
			}
		}
		row := []string{e.title}
		for _, s := range subjects {
			row = append(row, s.pauses[e.title].RatioAndRange())
		}
		figures.PrintRow(row...)
	}
}

func newSubject(title string, r *rig.Rig) *subject {
	box := startOutboxIn(r, r.NewNetwork())
	s := &subject{title: title, rig: r, box: box, queue: box.queue(remote), pauses: make(map[string]figures.Series)}
	s.queue.probe()
	return s
}

// longestCallDuring stores jobs throughout an event, and returns the longest time until one was acknowledged. It also
// checks that every job is handled exactly once.
func (s *subject) longestCallDuring(e event) (longest time.Duration) {
	var mu sync.Mutex
	var isOver atomic.Bool
	var load sync.WaitGroup
	load.Go(func() {
		rig.Check(repeat(loadCallers, func() (bool, error) {
			began := time.Now()
			err := s.queue.put(s.queue.newJob())
			mu.Lock()
			defer mu.Unlock()
			longest = max(longest, time.Since(began))
			return !isOver.Load(), err
		}))
	})
	time.Sleep(loadMargin)
	e.cause(s)
	time.Sleep(loadMargin)
	isOver.Store(true)
	load.Wait()
	s.queue.awaitHandled()
	return longest
}

func (s *subject) cutOffFollower() {
	host := s.box.hosts[followersOf(s.box.awaitHealthy())[0]]
	setLink := func(state string) { rig.Run(host.Enter().Wrap(s.rig.Command("ip", "link", "set", "eth0", state))) }
	setLink("down")
	time.Sleep(partitionTime)
	setLink("up")
	s.box.awaitHealthy()
}

func (s *subject) restartLeader() {
	leader := s.box.awaitHealthy()
	s.box.agents[leader].Signal(syscall.SIGTERM)
	rig.Await("the leader's exit", func() bool { return !s.box.agents[leader].Runs() })
	s.box.restart(leader)
}

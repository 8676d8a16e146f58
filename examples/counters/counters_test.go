//go:build integration

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

const keys = 20

// shop is a cluster of members, and a client that remembers the last answer for each key.
type shop struct {
	*parleytest.Cluster
	t      *testing.T
	client *parley.Node
	last   [keys]int
	ended  map[string]chan error // by member: the result of run
}

func simulate(t *testing.T, test func(*shop)) {
	log.SetOutput(t.Output())
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		test(&shop{Cluster: c, t: t, ended: make(map[string]chan error), client: c.Start(parley.Config{Name: "client"})})
	})
}

// launch runs a member as main does.
func (s *shop) launch(name string) {
	cfg := s.Config(parley.Config{Name: name})
	ended := make(chan error, 1)
	s.ended[name] = ended
	go func() { ended <- run(context.Background(), cfg) }()
}

// interrupt starts the shutdown of a member. The result is sent to s.ended.
func (s *shop) interrupt(name string) { go s.Node(name).Shutdown(context.Background()) }

// start launches a member, and waits until all nodes know of it.
func (s *shop) start(name string) {
	s.launch(name)
	s.Converge()
	time.Sleep(2 * time.Second)
}

func (s *shop) hit(key int) int {
	name := fmt.Sprint("key", key)
	count, err := parley.Ask[int](s.t.Context(), s.client, group, "hit", name, parley.Owner(name))
	if err != nil {
		s.t.Error(err)
	}
	return count
}

// underLoad hits all keys while change runs. Each answer must be one more than the last.
func (s *shop) underLoad(change func()) {
	var clients sync.WaitGroup
	load, stop := context.WithCancel(s.t.Context())
	defer clients.Wait()
	defer stop()
	for key := range keys {
		clients.Go(func() {
			for ; load.Err() == nil && !s.t.Failed(); time.Sleep(50 * time.Millisecond) {
				s.last[key]++
				if got := s.hit(key); got != s.last[key] {
					s.t.Errorf("hit %d of key %d returned %d", s.last[key], key, got)
				}
			}
		})
	}
	time.Sleep(time.Second)
	change()
	time.Sleep(2 * time.Second)
}

func TestJoinLosesNoCount(t *testing.T) {
	simulate(t, func(s *shop) {
		s.SetLinks(parleytest.Link{RoundTrip: 40 * time.Millisecond})
		s.start("a")
		s.underLoad(func() {
			s.start("b")
			s.start("c")
		})
	})
}

func TestStopLosesNoCount(t *testing.T) {
	simulate(t, func(s *shop) {
		s.SetLinks(parleytest.Link{RoundTrip: 40 * time.Millisecond})
		s.start("a")
		s.start("b")
		s.start("c")
		s.underLoad(func() {
			s.Stop("b")
			s.start("b")
			s.Stop("a")
			s.Stop("c")
		})
	})
}

func TestOverlappingChangesLoseNoCount(t *testing.T) {
	gaps := []time.Duration{0, 30, 300, 10, 60, 120, 600}[:testwait.Size(2, 7)]
	for _, changes := range []string{"-c -d", "-b -c -d", "-c +e -d", "+e +f -a -b -c"} {
		for _, gap := range gaps {
			gap *= time.Millisecond
			t.Run(fmt.Sprint(changes, " every ", gap), func(t *testing.T) {
				simulate(t, func(s *shop) {
					s.SetLinks(parleytest.Link{RoundTrip: 40 * time.Millisecond})
					for _, name := range []string{"a", "b", "c", "d"} {
						s.start(name)
					}
					s.underLoad(func() { s.change(changes, gap) })
				})
			})
		}
	}
}

// change launches each "+name" and interrupts each "-name", at intervals of gap. It waits until the interrupted
// members have exited.
func (s *shop) change(changes string, gap time.Duration) {
	var leavers []string
	for change := range strings.FieldsSeq(changes) {
		if name := change[1:]; change[0] == '+' {
			s.launch(name)
		} else {
			s.interrupt(name)
			leavers = append(leavers, name)
		}
		time.Sleep(gap)
	}
	for _, name := range leavers {
		if err := <-s.ended[name]; err != nil {
			s.t.Errorf("%s ended with %v", name, err)
		}
	}
}

func TestTheLastMembersReportTheLoss(t *testing.T) {
	simulate(t, func(s *shop) {
		s.SetLinks(parleytest.Link{RoundTrip: 40 * time.Millisecond})
		s.start("a")
		s.start("b")
		for key := range keys {
			s.hit(key)
		}
		s.interrupt("a")
		s.interrupt("b")
		for name, ended := range s.ended {
			if err := <-ended; err == nil || !strings.Contains(err.Error(), "counts may be lost") {
				s.t.Errorf("%s ended with %v, want a report of lost counts", name, err)
			}
		}
	})
}

func TestKillLosesOnlyTheCountsOfThatMember(t *testing.T) {
	simulate(t, func(s *shop) {
		s.start("a")
		s.start("b")
		s.start("c")
		s.underLoad(func() {})
		before := s.client.Group(group)
		s.Kill("b")
		s.Converge()
		lost := 0
		for key, want := range s.last {
			if owns(before, "b", fmt.Sprint("key", key)) {
				want = 0
				lost++
			}
			if got := s.hit(key); got != want+1 {
				s.t.Errorf("key %d has the count %d, want %d", key, got, want+1)
			}
		}
		if lost == 0 || lost == keys {
			s.t.Errorf("b owned %d of %d keys, want some but not all", lost, keys)
		}
	})
}

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

const keys = 20

// shop is a cluster of members, and a client that remembers the last answer for each key.
type shop struct {
	*parleytest.Cluster
	t      *testing.T
	client *parley.Node
	last   [keys]int
}

func simulate(t *testing.T, test func(*shop)) {
	log.SetOutput(t.Output())
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		test(&shop{Cluster: c, t: t, client: c.Start(parley.Config{Name: "client"})})
	})
}

// start runs a member as main does, and waits until all nodes know of it.
func (s *shop) start(name string) {
	cfg := s.Config(parley.Config{Name: name})
	go run(context.Background(), cfg)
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
					s.t.Errorf("hit %d of key %d got the answer %d", s.last[key], key, got)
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
			s.t.Errorf("b owned %d of %d keys", lost, keys)
		}
	})
}

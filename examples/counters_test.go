//go:build integration

package examples

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Under load, a join or SIGTERM loses no counts, and SIGKILL loses only the counts of the killed member.
func TestCounters(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "counters")
	cfg := parley.Config{Name: "client", Bind: "127.0.0.1:0", Logger: harness.NewLog(t, "client").Logger}
	cfg.Mail.Timeout = testwait.Limit
	client, err := parley.Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := client.Join(t.Context()); err != nil {
		t.Fatal(err)
	}
	hit := func(key string) int {
		count, err := parley.Ask[int](t.Context(), client, "@counters", "hit", key, parley.Owner(key))
		if err != nil {
			t.Error(err)
		}
		return count
	}
	var keys []string
	for i := range 16 {
		keys = append(keys, fmt.Sprint("key", i))
	}
	counts := make([]atomic.Int64, len(keys))

	// settle waits until the group has these members and each key has been counted again.
	settle := func(p *harness.Process, members ...string) {
		p.Until("its group", func() bool { return slices.Equal(client.Group("counters").Members(), members) })
		for i := range counts {
			goal := counts[i].Load() + 2
			p.Until("answers", func() bool { return counts[i].Load() >= goal || t.Failed() })
		}
	}
	start := func(name string) *harness.Process { return ex.Run(name, "127.0.0.1:0", client.Addr()) }
	a := start("a")
	a.Until("its group", func() bool { return client.Group("counters").Err() == nil })

	var load sync.WaitGroup
	var over atomic.Bool
	endLoad := func() {
		over.Store(true)
		load.Wait()
	}
	defer endLoad()
	for i, key := range keys {
		load.Go(func() {
			step := harness.Paced(func() bool { return int64(hit(key)) == counts[i].Add(1) })
			for !over.Load() && !t.Failed() {
				if !step() {
					t.Errorf("hit %d of %s returned the wrong count", counts[i].Load(), key)
				}
			}
		})
	}
	settle(a, "a")
	b := start("b")
	settle(b, "a", "b")
	c := start("c")
	settle(c, "a", "b", "c")
	a.Signal(syscall.SIGTERM)
	a.End(0)
	settle(b, "b", "c")
	endLoad()
	if got := ex.Parley("request", "--join", client.Addr(), "--profile", "lan", "--cluster", "", "--owner", "tea", "--topic", "hit", "@counters", `"tea"`).End(0); got != "1" {
		t.Errorf("the command line got %q, want 1", got)
	}

	before := client.Group("counters")
	c.Kill()
	b.Until("the failure of c", func() bool { return len(client.Group("counters").Members()) == 1 })
	for i, key := range keys {
		got, all := int64(hit(key)), counts[i].Load()+1
		if owner, _ := before.Owner(key); got > all || (got == all) != (owner == "b") {
			t.Errorf("after c was killed, hit %d of %s (owned by %s) returned %d; want only the counts of c to be lost", all, key, owner, got)
		}
	}
}

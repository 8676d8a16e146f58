package wiring

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

func TestFullKeyBlocksOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, limit = 1000, 10 * (1000 + taskBytes)
		memory := budget.New(1 << 20)
		lanes := NewKeyedQueue[string](memory, limit)
		slow := func() { time.Sleep(time.Minute) }
		lanes.TryAdd("slow", size, slow)
		synctest.Wait() // let the first task start
		waiting := 0
		for lanes.TryAdd("slow", size, slow) {
			waiting++
		}
		if waiting != 10 || !lanes.TryAdd("other", size, func() {}) {
			t.Errorf("got %d waiting tasks, want 10 and capacity for another key", waiting)
		}
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if lanes.Add(brief, "slow", size, slow) || !lanes.Add(t.Context(), "slow", size, slow) {
			t.Error("Add did not wait for capacity until its context was done")
		}
		lanes.Wait()
		if memory.Used() != 0 {
			t.Errorf("got %d bytes in use, want 0", memory.Used())
		}
	})
}

func TestKeyedQueueStaysWithinTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := budget.New(1 << 20)
		lanes := NewKeyedQueue[int](memory, 1<<20)
		for key := range 1000 {
			lanes.TryAdd(key, 0, func() { time.Sleep(time.Second) })
		}
		if used := memory.Used(); used == 0 || used > memory.Limit() {
			t.Errorf("got %d bytes in use, want some, within the budget", used)
		}
		lanes.Wait()
	})
}

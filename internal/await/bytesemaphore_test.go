package await

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestByteSemaphoreIsServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewByteSemaphore(10)
		b.Acquire(8, nil, nil)
		var order []string
		var mu sync.Mutex
		claim := func(name string, n int) {
			go func() {
				b.Acquire(n, nil, nil)
				mu.Lock()
				order = append(order, name)
				mu.Unlock()
			}()
			synctest.Wait()
		}
		claim("large", 9)
		claim("small", 1) // fits, but must not overtake the large claim
		if len(order) != 0 {
			t.Fatalf("granted %v, want none", order)
		}
		b.Release(8)
		synctest.Wait()
		if len(order) != 2 {
			t.Fatalf("granted %v, want both", order)
		}
	})
}

func TestByteSemaphoreAdmitsOneOversized(t *testing.T) {
	b := NewByteSemaphore(10)
	if !b.Acquire(25, nil, nil) {
		t.Fatal("an empty semaphore refused an oversized claim")
	}
	stop := make(chan struct{})
	close(stop)
	if b.Acquire(1, stop, nil) {
		t.Fatal("a full semaphore granted a claim")
	}
	b.Release(25)
	if !b.Acquire(1, stop, nil) {
		t.Fatal("a claim was refused after the release")
	}
}

func TestByteSemaphoreCanceledClaimUnblocksOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewByteSemaphore(10)
		b.Acquire(8, nil, nil)
		stop := make(chan struct{})
		var large, small atomic.Bool
		go func() { large.Store(b.Acquire(9, nil, stop)) }()
		synctest.Wait()
		go func() { small.Store(b.Acquire(2, nil, nil)) }()
		synctest.Wait()
		close(stop)
		synctest.Wait()
		if large.Load() || !small.Load() {
			t.Errorf("got large=%v and small=%v, want only the small claim granted", large.Load(), small.Load())
		}
	})
}

// Concurrent grants and cancellations must not leak capacity.
func TestByteSemaphoreLeaksNoCapacity(t *testing.T) {
	b := NewByteSemaphore(100)
	var inUse atomic.Int64
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for j := range 500 {
				n := 1 + (i*7+j)%60
				stop := make(chan struct{})
				if j%3 == 0 {
					go close(stop)
				}
				if !b.Acquire(n, stop, nil) {
					continue
				}
				if v := inUse.Add(int64(n)); v > 100 {
					t.Errorf("got %d in use, want at most 100", v)
				}
				inUse.Add(-int64(n))
				b.Release(n)
			}
		})
	}
	wg.Wait()
	if b.used != 0 || len(b.waiting) != 0 {
		t.Errorf("got %d in use and %d waiting, want 0 and 0", b.used, len(b.waiting))
	}
}

// Claims are granted in full and in order. An oversized claim is granted only when nothing else is held.
func TestByteSemaphoreClaims(t *testing.T) {
	r := NewByteSemaphore(100)
	want := func(claims []*Claim, has ...bool) {
		t.Helper()
		for i, c := range claims {
			if c.IsGranted() != has[i] {
				t.Errorf("claim %d of %d bytes: got granted=%v, want the opposite", i, c.size, c.IsGranted())
			}
		}
	}
	var c []*Claim
	for _, size := range []int{60, 40, 1000, 1, 50, 51} {
		c = append(c, r.Claim(size))
	}
	want(c, true, true, false, false, false, false)
	r.ReleaseClaim(c[0])
	want(c[2:], false, false, false, false) // small claims do not overtake the large one
	r.ReleaseClaim(c[1])
	want(c[2:], true, false, false, false)
	r.ReleaseClaim(c[2])
	want(c[3:], true, true, false)
	r.ReleaseClaim(c[5]) // cancels a waiting claim
	r.ReleaseClaim(c[3])
	r.ReleaseClaim(c[4])
	if r.used != 0 || len(r.waiting) != 0 {
		t.Errorf("got %d in use and %d waiting, want 0 and 0", r.used, len(r.waiting))
	}
}

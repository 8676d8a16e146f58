package once

import (
	"runtime"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// handle runs a message with a key unless the key is known or refused, and reports whether it ran.
func (x *Keys) handle(from, key string, reply []byte) bool {
	one, mine := x.Begin(from, key, Content{})
	if mine {
		x.Finish(one, Answer{Status: wirefmt.StatusOK, Body: reply})
	}
	return mine
}

// fill handles new keys until one is refused, and returns their number.
func (x *Keys) fill(from string) (n int) {
	for n < 2*x.limit() && x.handle(from, strconv.Itoa(n), nil) {
		n++
	}
	return n
}

func (x *Keys) stored(t *testing.T, from, key string) Original {
	t.Helper()
	one, mine := x.Begin(from, key, Content{})
	if one == nil || mine {
		t.Fatalf("key %q of %s was forgotten", key, from)
	}
	o, _ := x.Read(one)
	return o
}

func TestLargestRepliesAreEvictedBeforeAnyKey(t *testing.T) {
	var x Keys
	reply := make([]byte, wirefmt.MaxBody)
	x.handle("node1", "small", reply[:10])
	x.handle("node1", "medium", reply[:1000])
	for i := range 5 {
		x.handle("node2", strconv.Itoa(i), reply)
	}
	for key, size := range map[string]int{"small": 10, "medium": 1000} {
		if o := x.stored(t, "node1", key); o.IsEvicted || len(o.Answer.Body) != size {
			t.Errorf("the %s reply was evicted", key)
		}
	}
	if o := x.stored(t, "node2", "0"); !o.IsEvicted || o.Answer.Body != nil || o.Answer.Status != wirefmt.StatusOK {
		t.Error("the oldest large reply was kept, or lost its status")
	}
	if x.stored(t, "node2", "4").IsEvicted {
		t.Error("the newest large reply was evicted")
	}
}

func TestFullKeysLeaveCapacityForSmallSenders(t *testing.T) {
	var x Keys
	x.Limit = 640
	if n := x.fill("large"); n != x.Limit {
		t.Errorf("one sender stored %d keys, want %d", n, x.Limit)
	}
	if n := x.fill("small"); n != x.Limit/smallShare {
		t.Errorf("another sender stored %d keys, want %d", n, x.Limit/smallShare)
	}
	for i := range 100 {
		x.fill(strconv.Itoa(i))
	}
	if want := x.Limit + x.Limit/reserveShare; x.Len() != want {
		t.Errorf("got %d keys, want %d", x.Len(), want)
	}
	x.stored(t, "large", "0")
}

func TestNewestKeysNeverExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var x Keys
		x.Limit = 640
		x.fill("node1")
		time.Sleep(24 * time.Hour)
		if want := x.Limit / lastingShare; x.Len() != want {
			t.Errorf("got %d keys, want %d", x.Len(), want)
		}
		x.stored(t, "node1", strconv.Itoa(x.Limit-1))
	})
}

func (x *SentKeys) begin(key string) *KeyedCall {
	return x.Begin(&wirefmt.Envelope{To: "node2", Extras: wirefmt.Extras{Key: key}}, "")
}

func TestUnfinishedCallTiesItsKeyToItsInstance(t *testing.T) {
	var x SentKeys
	first, second := x.begin("k"), x.begin("k")
	if first.Address("node2", 1) != "" || second.Address("node2", 2) != "node2" {
		t.Error("want only the first call to be sent")
	}
	first.Finish(false)
	if second.Address("node2", 2) != "" || second.Address("node2", 3) != "" {
		t.Error("an attempt that was not delivered blocks the next")
	}
	if second.Finish(false); x.Len() != 0 {
		t.Error("a key that was never delivered is remembered")
	}
}

func TestRetryExtendsASentKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var x SentKeys
		x.Limit = 1
		for range 2 {
			call := x.begin("k")
			call.Address("node2", 1)
			call.Finish(true)
			time.Sleep(KeyRetention - time.Second)
		}
		if x.Len() != 1 {
			t.Error("the key expired too soon after its retry")
		}
		if time.Sleep(KeyRetention); x.Len() != 0 {
			t.Error("the key did not expire")
		}
	})
}

// The sizes are those that unicast.Config.MaxKeys documents. A sixteenth of the default fills the maps equally.
func TestMemoryPerKey(t *testing.T) {
	const n = DefaultMaxKeys / 16
	measure := func(name string, limit uint64, add func(key string)) {
		heap := func() uint64 {
			var stats runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&stats)
			return stats.HeapAlloc
		}
		before := heap()
		for i := range n {
			add(strconv.Itoa(i))
		}
		size := (heap() - before) / uint64(n)
		if t.Logf("%s: %d bytes per key", name, size); size > limit {
			t.Errorf("want at most %d", limit)
		}
	}
	var received Keys
	var sent SentKeys
	measure("receiver", 350, func(key string) { received.handle("node1", key, nil) })
	measure("sender", 250, func(key string) {
		call := sent.begin(key)
		call.Address("node2", 1)
		call.Finish(true)
	})
	if received.Len() != n || sent.Len() != n {
		t.Errorf("got %d and %d keys, want %d", received.Len(), sent.Len(), n)
	}
}

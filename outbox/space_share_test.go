package outbox

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// putUntilFull stores ever smaller messages until even an empty one is refused, and returns that error.
func putUntilFull(t *testing.T, o *Outbox, node string, opts Options) (err error) {
	t.Helper()
	for _, size := range []int{10_000, 1000, 0} {
		for err = nil; err == nil; {
			_, err = o.Put(t.Context(), node, "topic", make([]byte, size), opts)
		}
		if !errors.As(err, new(*FullError)) {
			t.Fatal(err)
		}
	}
	return err
}

func TestLargeBacklogLeavesSpaceForSmallOnes(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string]Options{"queued": {}, "delayed": {At: time.Now().Add(time.Hour)}} {
		t.Run(name, func(t *testing.T) {
			node, dir, cfg := newNetwork().node("node1"), t.TempDir(), Config{noSync: true, MaxBytes: 200_000}
			o := node.open(t, dir, cfg)
			err := putUntilFull(t, o, "images", opts)
			if used := o.Stats().PendingBytes; used < 179_000 || used > 181_000 || !strings.Contains(err.Error(), "for this receiver") {
				t.Fatalf("one receiver uses %d bytes and got %v, want about 180000 and a per-receiver limit", used, err)
			}
			o.Close()

			o = node.open(t, dir, cfg)
			_ = putUntilFull(t, o, "images", Options{})
			_ = putUntilFull(t, o, "videos", opts)
			for range 5 {
				put(t, o, "payments", strings.Repeat("x", 200))
			}
		})
	}
}

func TestPutsThatShareACommitLeaveSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 100_000})
		resume := make(chan struct{})
		go o.do(t.Context(), func(*change) error { <-resume; return nil })
		synctest.Wait()
		for range 100 {
			go o.Put(t.Context(), "images", "topic", make([]byte, 1000), Options{})
		}
		synctest.Wait()
		close(resume)
		synctest.Wait()
		put(t, o, "payments", strings.Repeat("x", 9000))
	})
}

func TestMessageThatFitsAnEmptyOutboxIsAccepted(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 1000})
	const overhead = 79 + len("topic") + len("key")
	put(t, o, "node2", strings.Repeat("x", 1000-overhead), Options{Key: "key"})
}

func TestDeadLettersOfTheLargestReceiverAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, dir, cfg := newNetwork().node("node1"), t.TempDir(), Config{noSync: true, MaxDeadBytes: 10_000}
		o := node.open(t, dir, cfg)
		expire := func(node string, count int) (ids []ID) {
			for range count {
				ids = append(ids, put(t, o, node, strings.Repeat("x", 800), Options{TTL: time.Millisecond}))
				time.Sleep(time.Second)
			}
			return ids
		}
		wantKept := func(ids []ID, last int) {
			t.Helper()
			for i, id := range ids {
				if _, err := o.Show(id); (err == nil) != (i >= len(ids)-last) {
					t.Errorf("dead letter %d of %d for %s: Show = %v, want only the last %d kept", i+1, len(ids), id.Node, err, last)
				}
			}
		}
		payments, images := expire("payments", 2), expire("images", 20)
		o.Close()
		o = node.open(t, dir, cfg)
		images = append(images, expire("images", 20)...)
		wantKept(payments, 2)
		wantKept(images, 8)

		payments = append(payments, expire("payments", 20)...)
		wantKept(payments, 5)
		wantKept(images, 5)
	})
}

func TestRetriedDeadLettersLeaveSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 10_000})
		var letters []ID
		for range 40 {
			letters = append(letters, put(t, o, "images", strings.Repeat("x", 200), Options{TTL: time.Second}))
			time.Sleep(2 * time.Second)
		}
		var err error
		for _, id := range letters {
			_, err = o.Retry(t.Context(), id)
		}
		if !errors.As(err, new(*FullError)) {
			t.Errorf("last Retry = %v, want a FullError", err)
		}
		put(t, o, "payments", strings.Repeat("x", 900))
	})
}

func TestResultsOfTheLargestReceiverAreEvicted(t *testing.T) {
	t.Parallel()
	o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxResultBytes: 10_000})
	finish := func(node string, seq uint64) ID {
		id := ID{node, firstJobID + seq}
		err := o.do(t.Context(), func(c *change) error {
			c.storeResult(id, jobResult{wantsResult: true, hasResult: true, body: make([]byte, 800)})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	payment, images := finish("payments", 0), []ID(nil)
	for seq := range uint64(30) {
		images = append(images, finish("images", seq))
	}
	for id, isKept := range map[ID]bool{payment: true, images[20]: false, images[21]: true} {
		if _, err := o.Job(id); (err == nil) != isKept {
			t.Errorf("Job(%v) = %v, want kept = %v", id, err, isKept)
		}
	}
}

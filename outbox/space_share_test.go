package outbox

import (
	"context"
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

// fillWithDeadLetters stores messages for node that expire, until Put refuses one.
func fillWithDeadLetters(t *testing.T, o *Outbox, node string) (letters []ID) {
	t.Helper()
	for range 1000 {
		id, err := o.Put(t.Context(), node, "topic", make([]byte, 100), Options{TTL: time.Second})
		if err != nil {
			wantFull(t, err, fullOfMessages)
			return letters
		}
		letters = append(letters, id)
		time.Sleep(2 * time.Second)
	}
	t.Fatal("dead letters do not count toward the limit")
	return nil
}

func wantFull(t *testing.T, err error, what string) {
	t.Helper()
	if full, ok := errors.AsType[*FullError](err); !ok || full.What != what {
		t.Fatalf("got %v, want a FullError for %s", err, what)
	}
}

func TestDeadLettersUseTheShareOfTheirReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 10_000})
		letters := fillWithDeadLetters(t, o, "images")
		for _, id := range letters {
			wantJob(t, o, id, JobFailed)
		}
		put(t, o, "payments", strings.Repeat("x", 200))
		for _, id := range letters[:3] {
			remove(t, o, id)
		}
		put(t, o, "images", "x")
	})
}

func TestFailedBacklogLeavesSpaceForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newNetwork().node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: 10_000})
		_ = putUntilFull(t, o, "images", Options{TTL: time.Second})
		before := o.Stats()
		time.Sleep(2 * time.Second)
		if s := o.Stats(); s.Dead != before.Pending || s.DeadBytes <= before.PendingBytes {
			t.Errorf("stats = %+v, want %d dead letters of more than %d bytes", s, before.Pending, before.PendingBytes)
		}
		put(t, o, "payments", strings.Repeat("x", 400))
	})
}

func TestErrorsOfDeadLettersStayWithinTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 20_000
		w, text := newNetwork(), strings.Repeat("e", 400)
		o := w.node("node1").open(t, t.TempDir(), Config{noSync: true, MaxBytes: limit})
		_ = putUntilFull(t, o, "images", Options{Attempts: 1})
		w.node("images").inbox(t, "", func(context.Context, *Tx, Message) error { return errors.New(text) })
		flush(t, o)
		letters, _, _ := o.deadLetterPage("images", ID{})
		if first, last := letters[0].Text, letters[len(letters)-1].Text; !strings.Contains(first, text) || !strings.Contains(last, "no space") {
			t.Errorf("the first error is %q and the last %q, want only the first to be kept", first, last)
		}
		if o.deadSize > limit {
			t.Errorf("the dead letters use %d bytes, want at most %d", o.deadSize, limit)
		}
		put(t, o, "payments", strings.Repeat("x", 800))
	})
}

func TestOutboxAboveItsLimitsOpensWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, dir := newNetwork(), t.TempDir()
		o := w.node("node1").open(t, dir, Config{noSync: true, MaxBytes: 10_000})
		w.node("node2").inbox(t, "", echo)
		var results []ID
		for range 10 { // one at a time, because ten unfinished jobs would exceed the receiver's share
			results = append(results, putForResults(t, o, "node2", 1)...)
			flush(t, o)
		}
		letters := fillWithDeadLetters(t, o, "images")
		o.Close()

		o = w.node("node1").open(t, dir, Config{noSync: true, MaxBytes: 2000, MaxResultBytes: 2000})
		_, err := o.Put(t.Context(), "images", "topic", nil, Options{})
		wantFull(t, err, fullOfMessages)
		w.node("images").inbox(t, "", echo)
		for _, id := range letters {
			if _, err := o.Retry(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		}
		flush(t, o)
		if s := o.Stats(); s.Delivered != uint64(len(letters)) {
			t.Errorf("stats = %+v, want %d delivered", s, len(letters))
		}
		_, err = o.Put(t.Context(), "node2", "topic", nil, Options{Result: true})
		wantFull(t, err, fullOfResults)
		wantResults(t, o, results)
		putForResults(t, o, "node2", 1)
	})
}

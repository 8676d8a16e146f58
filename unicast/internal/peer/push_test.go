package peer

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// strandPushes partitions node a, queues more pushes than the socket accepts, and breaks the connection.
// It returns the topics of the pushes that were not written.
func strandPushes(f *fixture, r *receiver) (unwritten []string, repair func()) {
	f.connect(Pushes, "a").Release()
	repair = f.partition(r.host)
	var topics []string
	for f.pool.Usage().Queued < 5 {
		topic := fmt.Sprint("topic", len(topics))
		topics = append(topics, topic)
		f.push("a", 64<<10, topic)
		sleep(time.Millisecond)
	}
	f.router.sender.LoseStreams()
	f.router.breakConnections()
	return topics[len(topics)-5:], repair
}

func TestUnwrittenPushesGoFirstOnTheNextConnection(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		unwritten, repair := strandPushes(f, r)
		time.AfterFunc(10*time.Second, repair)
		f.push("a", 0, "later")
		sleep(time.Second)
		f.wantPushes(r, append(unwritten, "later")...)
		if starts := r.starts.all(); len(starts) != 1 || starts[0].First == 0 || starts[0].Repeats != 0 {
			f.Errorf("got %+v, want the series to continue after the written pushes", starts)
		}
	})
}

func TestDrainWaitsForUnwrittenPushes(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		unwritten, repair := strandPushes(f, r)
		time.AfterFunc(10*time.Second, repair)
		f.pool.BeginShutdown()
		f.pool.Drain(f.within(time.Minute))
		f.pool.Close()
		sleep(time.Second)
		f.wantPushes(r, unwritten...)
	})
}

func TestUndeliverablePushesAreReportedOnce(t *testing.T) {
	for cause, event := range map[error]func(*fixture){
		ErrReplaced:     func(f *fixture) { f.start("a") },
		failedError{}:   func(f *fixture) { f.directory.set("a", listing{err: failedError{}}) },
		ErrClosed:       func(f *fixture) { f.pool.Close() },
		errNoConnection: func(*fixture) { sleep(testIdleTimeout) },
	} {
		withPool(t, func(f *fixture) {
			unwritten, _ := strandPushes(f, f.start("a"))
			event(f)
			sleep(10 * time.Second)
			losses := f.losses.all()
			if len(losses) != len(unwritten) || f.pool.Usage().QueuedBytes != 0 {
				f.Fatalf("%v: got %d losses, want %d and nothing queued; usage %+v", cause, len(losses), len(unwritten), f.pool.Usage())
			}
			f.wantErr("cause", losses[0], cause)
		})
	}
}

func TestFastPathNeedsAKnownTopicAndAnUnchangedDirectory(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		f.push("a", 0, "one", "two")
		if !f.pool.TryPush("a", "two", nil) || !f.pool.TryPush("a", "one", nil) || f.pool.TryPush("a", "new", nil) {
			f.Error("TryPush must accept exactly the topics that were pushed before")
		}
		f.directory.generation.Add(1)
		if f.pool.TryPush("a", "one", nil) {
			f.Error("TryPush used a target from before a change of the directory")
		}
		sleep(time.Second)
		f.wantPushes(r, "one", "two", "two", "one")
	})
}

func TestRelayedPushesAreResentUnlessConfirmed(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.needsRelay.Store(true)
		r := f.start("a")
		r.confirmed.Store(1)
		f.push("a", 0, "x", "y", "x")
		sleep(2 * confirmAfter)
		f.router.breakConnections()
		sleep(time.Second)
		f.wantPushes(r, "x", "y", "x", "y", "x")
		if starts := r.starts.all(); len(starts) != 1 || starts[0].First != 1 || starts[0].Repeats != 2 {
			f.Errorf("got %+v, want two repeats from number 1", starts)
		}
	})
}

func TestFullResendBufferBlocksUntilAConfirmation(t *testing.T) {
	withPool(t, func(f *fixture) {
		const size = minResendBytes/8 - 1024
		f.router.needsRelay.Store(true)
		r := f.start("a")
		f.push("a", size, slices.Repeat([]string{"x"}, 8)...)
		err := f.connect(Pushes, "a").Push(f.within(5*time.Second), newPush("a", "x", size), new(Encoder))
		f.wantErr("push beyond the limit", err, sp.ErrNotSent)
		r.confirmed.Store(1)
		f.push("a", size, "x")
	})
}

// A push may itself be what breaks the connection, so it must not be resent forever.
func TestResendsStopAfterSeveralConnectionsWithoutProgress(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.needsRelay.Store(true)
		r := f.start("a")
		f.push("a", 0, "x")
		for range 1 + maxRepeats {
			sleep(confirmAfter / 2)
			f.router.breakConnections()
		}
		if u := f.pool.Usage(); u.Queued != 0 || u.QueuedBytes != 0 {
			f.Errorf("the abandoned push is still counted: %+v", u)
		}
		sleep(10 * time.Second)
		f.wantPushes(r, slices.Repeat([]string{"x"}, 1+maxRepeats)...)
	})
}

package peer

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// The peer responds on a newer link, so only TCP's retransmissions show that the retired link is lost.
func TestStuckLinkReleasesItsRequestsAndThenCloses(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		stuck := f.connect(Calls, "a")
		stuck.Retire(nil)
		f.router.sender.LoseStreams()
		start, result := time.Now(), f.call(stuck, 0)
		working := f.connect(Calls, "a")

		f.wantErr("held request", <-result, sp.ErrConnectionLost)
		if took := time.Since(start); took > 3*testHeartbeat {
			f.Errorf("the request was released after %v, want within three heartbeats", took)
		}
		f.wantErr("the link, on which delivered requests may still wait", stuck.Err(), nil)
		sleep(5 * testHeartbeat)
		f.wantErr("the link after another retransmission", stuck.Err(), sp.ErrConnectionLost)
		f.wantErr("the other link", working.Err(), nil)
	})
}

func TestBriefPartitionFailsNoRequest(t *testing.T) {
	withPool(t, func(f *fixture) {
		r := f.start("a")
		l := f.connect(Calls, "a")
		time.AfterFunc(testHeartbeat/2, f.partition(r.host))
		f.wantErr("call", <-f.call(l, 0), nil)
		sleep(5 * testHeartbeat)
		if l.IsRetired() {
			f.Error("the link was retired")
		}
	})
}

func TestLostPushLinkIsClosedWhileCallsWork(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		pushes := f.connect(Pushes, "a")
		f.router.sender.LoseStreams()
		calls := f.connect(Calls, "a")
		f.push("a", 0, "lost")
		sleep(8 * testHeartbeat)
		f.wantErr("link for pushes", pushes.Err(), errUnresponsive)
		f.wantErr("link for calls", calls.Err(), nil)
	})
}

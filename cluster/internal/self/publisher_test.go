package self

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestChangesBeyondABurstArePublishedInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		f.addPeers()
		for i := range 16 {
			must(t, f.setTags(i))
			equal(t, "published immediately", f.isPublished(), i < 8)
		}
		f.wantGossips("0s 0s 0s 0s 0s 0s 0s 0s")
		synctest.Sleep(gap)
		equal(t, "published", f.isPublished(), true)
		f.wantGossips("1s")

		must(t, f.setTags(20))
		must(t, f.setTags(21))
		synctest.Sleep(time.Minute)
		f.wantGossips("1s 2s")
	})
}

func TestNodeThatIsAlonePublishesEveryChangeImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		for i := range 16 {
			must(t, f.setTags(i))
			equal(t, "published", f.isPublished(), true)
		}
	})
}

func TestUnchangedRecordIsGossipedOnlyOnRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		f.addPeers()
		f.Flushes.Subscribe(func(struct{}) { t.Error("an unchanged record was flushed") })
		for range 16 {
			must(t, f.Update("refresh", f.RefreshRecordLocked))
		}
		f.Flush()
		f.wantGossips("")
		equal(t, "flush pending", f.flushPending.Load(), false)
		f.GossipAgain()
		f.wantGossips("0s")
	})
}

func TestUpdateThatMemberlistDropsIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		f.losses = 2
		must(t, f.setTags(1))
		synctest.Sleep(time.Minute)
		f.wantGossips("0s 1s 2s")
	})
}

func TestFlushIsPublishedBeforeGossipAndWithoutTheLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		flushes := 0
		f.Flushes.Subscribe(func(struct{}) {
			flushes++
			f.wantGossips("")
			if !f.Roster.TryLock() {
				t.Fatal("the roster's lock is held")
			}
			f.Roster.Unlock()
		})
		must(t, f.setTags(1))
		equal(t, "flushes", flushes, 1)
	})
}

func TestErrorOfAChangeNamesTheOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := errors.New("broken")
		err := newFixture(t, none).Update("set tags", func() error { return cause })
		equal(t, "wraps the cause", errors.Is(err, cause), true)
		equal(t, "message", err.Error(), "cluster: set tags: broken")
	})
}

func TestStopCheckAndChangeAreAtomic(t *testing.T) {
	simulate(t, "the node stops while Update waits for the lock", func(t *testing.T) {
		f := newFixture(t, none)
		own := f.Roster.Self()
		result := make(chan error)
		f.locked(func() {
			go func() { result <- f.setTags(1) }()
			yield()
			f.node.Stop()
		})
		equal(t, "closed", errors.Is(<-result, errClosed), true)
		equal(t, "record", f.Roster.Self(), own)
		f.wantGossips("")
	})
	simulate(t, "the node stops during the change", func(t *testing.T) {
		f := newFixture(t, none)
		must(t, f.Update("offer", func() error {
			f.wantLockHeld()
			f.node.Stop()
			return f.OfferLocked("mail", ":25")
		}))
		f.wantGossips("")
	})
}

func TestStoppedNodeDoesNotPublishAPendingChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		f.losses = 1
		must(t, f.setTags(1))
		f.node.Stop()
		synctest.Sleep(time.Minute)
		f.wantGossips("0s")
	})
}

func TestOnlyASignedRecordIsAnnouncedAndOnlyToLiveMembers(t *testing.T) {
	for kind, recipients := range map[certificate][]string{none: nil, small: {"member"}} {
		simulate(t, string(kind), func(t *testing.T) {
			f := newFixture(t, kind)
			f.addPeers()
			f.locked(func() { must(t, f.OfferLocked("mail", ":25")) })
			f.AnnounceRecord()
			f.wantGossips("0s")
			packet := f.wantPackets(recipients...)
			if kind != none {
				equal(t, "packet", string(packet), string(wire.UserMsg(wire.MsgRecord, f.Roster.Self().Raw)))
			}
		})
	}
}

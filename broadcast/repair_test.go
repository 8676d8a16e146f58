package broadcast

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestFetchBringsOnlyWhatTheNodeLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 3)
		sender, source, absent := nodes[0], nodes[1], nodes[2]
		sender.send(5, 0)
		absent.setFailed(true)
		sender.send(300, 900) // several pages
		sender.setDown()
		sender.setFailed(true)
		absent.setFailed(false)
		time.Sleep(2 * fedTime)
		late := n.member("late").start()
		for _, f := range []*fakeNode{absent, late} {
			source.offerTo(f)
		}
		time.Sleep(time.Minute)
		if s := absent.all.Stats(); s.Handled != 305 || s.CaughtUp != 300 || s.GossipDuplicates+s.Dropped > 0 {
			t.Errorf("got %+v, want 300 fetched messages, and no duplicate or loss", s)
		}
		if s := late.all.Stats(); s.GossipReceived+s.Skipped+s.Dropped > 0 {
			t.Errorf("the new node has %+v, want no message and no loss", s)
		}
		for _, f := range []*fakeNode{absent, late} {
			if f.all.ledger.digest() != source.all.ledger.digest() {
				t.Errorf("the digest of %s still differs", f.name)
			}
		}
	})
}

// A message is kept for two minutes after it was sent, even by a node that received it later.
func TestMessageExpiresOnAllNodesTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, nodes := startNodes(t, 2)
		nodes[1].setFailed(true)
		nodes[0].send(1, 0)
		time.Sleep(119 * time.Second)
		nodes[0].offerTo(nodes[1])
		if handled, kept := nodes[1].handled(), nodes[1].all.Stats().RecentMessages; handled != 1 || kept != 1 {
			t.Errorf("got %d handled and %d kept messages, want 1", handled, kept)
		}
		time.Sleep(time.Second)
		for _, f := range nodes {
			if s := f.all.Stats(); s.RecentMessages != 0 || s.RecentBytes != 0 {
				t.Errorf("%s: got stats %+v, want no recent messages", f.name, s)
			}
		}
	})
}

func TestHandoverIsAcknowledgedOnceASecondMemberHasIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 3)
		leaf := nodes[2]
		leaf.change(func(s *portState) { s.isLeaf = true })
		n.partitioned = func(a, b string) bool { return a != leaf.name && b != leaf.name }
		leaf.send(1, 0)
		if pending := len(leaf.outgoingLog().entries); pending != 1 || nodes[0].handled()+nodes[1].handled() != 1 {
			t.Fatalf("the leaf keeps %d messages, want 1, which one member has", pending)
		}
		time.Sleep(handoverTimeout)
		if nodes[0].handled()+nodes[1].handled() != 2 {
			t.Error("the leaf has not tried the other member")
		}
	})
}

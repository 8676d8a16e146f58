package broadcast

import (
	"errors"
	"maps"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

const ms = time.Millisecond

var anyLink = rapid.SampledFrom([]link{
	{}, {delay: 30 * ms}, {delay: 300 * ms}, {bytesPerSecond: 20_000, blocksDatagrams: true},
	{losesDatagrams: true}, {losesAcks: true}, {isSilent: true},
})

func timesHandled(d *fakeNode) map[key]int {
	synctest.Wait()
	times := make(map[key]int)
	for _, m := range d.got.msgs {
		times[m.key()]++
	}
	return times
}

// sendUnderFaults broadcasts from random nodes while links and members fail. It returns the number of messages.
func sendUnderFaults(t *rapid.T, nodes []*fakeNode) (sent int) {
	anyNode := rapid.Map(rapid.IntRange(0, len(nodes)-1), func(i int) *fakeNode { return nodes[i] })
	for range 6 {
		anyNode.Draw(t, "receiver").setLink(anyLink.Draw(t, "link"))
		anyNode.Draw(t, "suspect").setFailed(rapid.Bool().Draw(t, "isFailed"))
		count := rapid.IntRange(1, 10).Draw(t, "count")
		anyNode.Draw(t, "sender").send(count, rapid.SampledFrom([]int{0, 1000}).Draw(t, "size"))
		sent += count
		time.Sleep(rapid.SampledFrom([]time.Duration{0, 100 * ms, 2 * time.Second}).Draw(t, "pause"))
	}
	return sent
}

func TestEveryMemberHandlesEachMessageOnceAfterFaults(t *testing.T) {
	property.Check(t, 40, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			_, nodes := startNodes(t, rapid.IntRange(2, 4).Draw(t, "nodes"))
			sent := sendUnderFaults(t, nodes)
			for _, d := range nodes {
				d.setLink(link{})
				d.setFailed(false)
			}
			time.Sleep(10 * time.Second)
			for _, d := range nodes {
				stats := d.all.Stats()
				want := sent - int(stats.GossipSent)
				if distinct := len(timesHandled(d)); distinct != want || d.handled() != want {
					t.Fatalf("%s handled %d messages, %d of them distinct; want %d", d.name, d.handled(), distinct, want)
				}
				if dropped := d.snapshot().dropped; dropped > 0 || stats.Malformed > 0 {
					t.Fatalf("%s counted %d dropped and %d malformed messages, want none", d.name, dropped, stats.Malformed)
				}
				if o := d.all.outgoing; o.log.entries != nil || o.isMaintaining || len(o.acks.byToken) > 0 {
					t.Fatalf("%s still has %d log entries and %d pending datagrams, want an idle sender", d.name, len(o.log.entries), len(o.acks.byToken))
				}
			}
		})
	})
}

func TestSurvivorsAgreeOnTheMessagesOfACrashedSender(t *testing.T) {
	property.Check(t, 40, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			_, nodes := startNodes(t, 4)
			sender, survivors := nodes[0], nodes[1:]
			for range 3 {
				for _, d := range survivors {
					d.setLink(anyLink.Draw(t, "link"))
				}
				sender.send(rapid.IntRange(1, 4).Draw(t, "count"), 10)
				time.Sleep(rapid.SampledFrom([]time.Duration{0, 2 * time.Second}).Draw(t, "pause"))
			}
			sender.setDown()
			sender.setFailed(true)
			for _, d := range survivors {
				d.setLink(link{})
			}
			time.Sleep(2 * fedTime)
			for i, from := range survivors {
				from.offerTo(survivors[(i+1)%len(survivors)])
				time.Sleep(15 * time.Second)
			}

			want := make(map[key]int)
			for _, d := range survivors {
				for k := range timesHandled(d) {
					want[k] = 1
				}
			}
			for _, d := range survivors {
				if got := timesHandled(d); !maps.Equal(got, want) {
					t.Fatalf("%s handled %v, want %v", d.name, got, want)
				}
			}
		})
	})
}

func TestNewMemberGetsOnlyLaterMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		nodes[1].setLink(link{isSilent: true}) // keeps the messages in the log
		nodes[0].send(2, 0)
		time.Sleep(ms)
		late := n.member("late").start()
		nodes[0].send(1, 0)
		if got := late.handled(); got != 1 {
			t.Errorf("got %d messages, want 1", got)
		}
	})
}

func TestRemovedMemberIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		sender, removed := nodes[0], nodes[1]
		removed.setLink(link{isSilent: true})
		sender.send(1, 0)
		removed.change(func(s *portState) { s.isRemoved = true })
		time.Sleep(2 * time.Second)
		n.takeSent(removed)
		time.Sleep(5 * time.Second)
		sender.all.Close()
		if sent, dropped := len(n.takeSent(removed)), sender.snapshot().dropped; sent != 0 || dropped != 0 {
			t.Errorf("got %d more batches and %d dropped messages, want none", sent, dropped)
		}
	})
}

func TestMessagesThatAMemberMissedAreCountedWhenItReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, nodes := startNodes(t, 2)
		sender, absent := nodes[0], nodes[1]
		sender.send(1, 0)
		absent.setFailed(true)
		for _, count := range []int{2, 3, 4} {
			sender.send(count, 0)
			time.Sleep(50 * time.Second)
		}
		time.Sleep(30 * time.Second) // only the last four are under two minutes old
		absent.setFailed(false)
		time.Sleep(gapPatience + 2*time.Second)
		if handled, dropped := absent.handled(), absent.all.Stats().Dropped; handled != 1+4 || dropped != 2+3 {
			t.Errorf("got %d handled and %d dropped messages, want 5 and 5", handled, dropped)
		}
	})
}

func TestSenderRefusesMessagesOnlyIfEveryMemberIsFarBehind(t *testing.T) {
	for name, c := range map[string]struct {
		backlog int
		age     time.Duration
		other   portState // of a second member
		want    error
	}{
		"long and old backlog":       {257, 5*time.Second + 1, portState{link: link{isSilent: true}}, errLinkBusy},
		"short backlog":              {256, 5*time.Second + 1, portState{link: link{isSilent: true}}, nil},
		"recent backlog":             {257, 5 * time.Second, portState{link: link{isSilent: true}}, nil},
		"another member keeps up":    {257, 5*time.Second + 1, portState{}, nil},
		"the other member is failed": {257, 5*time.Second + 1, portState{isFailed: true}, errLinkBusy},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, nodes := startNodes(t, 3)
				nodes[1].setLink(link{isSilent: true})
				nodes[2].change(func(s *portState) { s.link, s.isFailed = c.other.link, c.other.isFailed })
				nodes[0].send(c.backlog, 0)
				time.Sleep(c.age)
				if err := nodes[0].all.BestEffort("t", nil); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			})
		})
	}
}

func TestSenderRefusesMessagesBeyondHalfALogAndReportsTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, nodes := startNodes(t, 2)
		sender, member := nodes[0], nodes[1]
		member.setLink(link{delay: 40 * ms})
		sender.send(1, 0)
		time.Sleep(time.Second)
		member.setLink(link{isSilent: true})
		for range 4 {
			sender.all.outgoing.add(*newLogEntry(payloadCharged(1<<20), false, time.Now()))
		}
		sender.send(1, 0)
		err := sender.all.BestEffort("t", nil)
		if rate := sender.snapshot().refusedAtRate; !errors.Is(err, errLinkBusy) || math.Abs(rate-25) > 0.01 {
			t.Errorf("got %v at %v messages per second, want %v at 25", err, rate, errLinkBusy)
		}
	})
}

func TestMessageOverTheRateLimitIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		nodes[0].change(func(s *portState) { s.admitErr = errLinkBusy })
		err := nodes[0].all.BestEffort("t", nil)
		copies := len(n.takeSent(nodes[1])) + nodes[0].snapshot().toLeaves + nodes[0].all.Stats().RecentMessages
		if !errors.Is(err, errLinkBusy) || copies > 0 {
			t.Errorf("got %v and %d copies, want %v and none", err, copies, errLinkBusy)
		}
	})
}

func TestPositionsGrowWhenABroadcasterIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, nodes := startNodes(t, 1)
		first := nodes[0].outgoingLog().first
		nodes[0].all.Close()
		time.Sleep(time.Second)
		if got := nodes[0].start().outgoingLog().first - first; got < 10_000 || got > 20_000 {
			t.Errorf("the first position grew by %d in a second, want slightly more than the rate limit of 10,000", got)
		}
	})
}

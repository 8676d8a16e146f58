package broadcast

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

// schedule returns "transport@time" for each transmission, with times counted from the first.
func schedule(sent []transmission) (lines []string) {
	for _, s := range sent {
		lines = append(lines, fmt.Sprintf("%s@%v", s.by, s.at.Sub(sent[0].at)))
	}
	return lines
}

func wantTransports(t *testing.T, sent []transmission, want ...transport) {
	t.Helper()
	if !slices.EqualFunc(sent, want, func(s transmission, by transport) bool { return s.by == by }) {
		t.Fatalf("got %v, want %v", schedule(sent), want)
	}
}

func TestLoneMessageIsOneDatagramAndReachesTheLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		nodes[0].send(1, MaxGossip)
		if got := nodes[1].handled(); got != 1 {
			t.Errorf("got %d messages without delay, want 1", got)
		}
		time.Sleep(5 * time.Second)
		wantTransports(t, n.takeSent(nodes[1]), byDatagram)
		for _, d := range nodes {
			if got := d.snapshot().toLeaves; got != 1 {
				t.Errorf("%s sent %d copies to its leaves, want 1", d.name, got)
			}
		}
	})
}

func TestBacklogUsesDatagramsOnlyIfItIsSmall(t *testing.T) {
	for backlog, want := range map[int]transport{8 << 10: byDatagram, 8<<10 + 8: byCall} {
		synctest.Test(t, func(t *testing.T) {
			n, nodes := startNodes(t, 2)
			nodes[1].setFailed(true)
			nodes[0].send(8, backlog/8-entryOverhead-len(numberedFrom(t, nodes[0].name, 1, 1)))
			nodes[1].setFailed(false)
			time.Sleep(time.Second)
			wantTransports(t, n.takeSent(nodes[1])[:1], want)
		})
	}
}

func TestCaughtUpFeedWaitsBeforeItsNextBatch(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(sender, receiver *fakeNode)
		want    []string
	}{
		"calls":    {func(_, _ *fakeNode) {}, []string{"call@0s", "call@2ms"}},
		"outdated": {func(_, receiver *fakeNode) { receiver.isOutdated = true }, []string{"stream@0s", "stream@200ms"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, nodes := startNodes(t, 2)
				c.prepare(nodes[0], nodes[1])
				nodes[1].setLink(link{blocksDatagrams: true, delay: ms})
				nodes[0].send(5, 0)
				time.Sleep(time.Second)
				if got := schedule(n.takeSent(nodes[1])); !slices.Equal(got, c.want) || nodes[1].handled() != 5 {
					t.Errorf("got %d messages in %v, want 5 in %v", nodes[1].handled(), got, c.want)
				}
			})
		})
	}
}

func TestMemberWithoutABroadcasterCostsOneCallPerSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 1)
		bare := n.member("bare")
		bare.setLink(link{blocksDatagrams: true})
		for range 1000 {
			nodes[0].send(1, 0)
			time.Sleep(5 * ms)
		}
		time.Sleep(time.Second)
		nodes[0].all.Close()
		if calls, dropped := len(n.takeSent(bare)), nodes[0].snapshot().dropped; calls > 6 || dropped > 0 {
			t.Errorf("got %d calls and %d dropped messages, want at most 6 and none", calls, dropped)
		}
	})
}

func TestCallsThatTimeOutAreRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		for range 2 { // a success resets the backoff
			nodes[1].setLink(link{blocksDatagrams: true, isSilent: true})
			nodes[0].send(1, 0)
			time.Sleep(15 * time.Second)
			nodes[1].setLink(link{blocksDatagrams: true})
			time.Sleep(3 * time.Second)
			sent := n.takeSent(nodes[1])
			wantTransports(t, sent, slices.Repeat([]transport{byCall}, max(len(sent), 8))...)
			for i := range len(sent) - 1 {
				delay, want := sent[i+1].at.Sub(sent[i].at)-time.Second, min(20*ms<<i, time.Second)
				if delay < want*3/4 || delay > want {
					t.Fatalf("backoff %d is %v, want between 75%% and 100%% of %v", i, delay, want)
				}
			}
		}
	})
}

func TestBatchesGrowToWhatTheLinkCarries(t *testing.T) {
	property.Check(t, 30, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			n := newNetwork(t)
			sender, receiver := n.member("sender"), n.member("receiver")
			l := link{
				blocksDatagrams: true,
				bytesPerSecond:  rapid.SampledFrom([]int{3000, 12_000, 1e6}).Draw(t, "bytesPerSecond"),
				knownRoundTrip:  rapid.SampledFrom([]time.Duration{0, 100 * ms}).Draw(t, "roundTrip"),
			}
			sender.start()
			receiver.start().setLink(l)
			receiver.setFailed(true)
			const count, size = 80, 900
			sender.send(count, size)
			receiver.setFailed(false)
			time.Sleep(30 * time.Second)

			sent, limit := n.takeSent(receiver), 2<<10
			for i, s := range sent {
				isFull := len(s.batch) > limit-size-100
				if len(s.batch) > limit || !isFull && i < len(sent)-1 {
					t.Fatalf("batch %d has %d bytes, want almost %d", i, len(s.batch), limit)
				}
				took := time.Duration(len(s.batch)) * time.Second / time.Duration(l.bytesPerSecond)
				if i < len(sent)-1 && sent[i+1].at.Sub(s.at) != took {
					t.Fatalf("batch %d is followed after %v, want %v", i, sent[i+1].at.Sub(s.at), took)
				}
				if took > 500*ms+4*l.knownRoundTrip {
					limit = max(limit/2, 2<<10)
				} else {
					limit = min(2*limit, maxBatch)
				}
			}
			if got, duplicates := receiver.handled(), receiver.all.Stats().GossipDuplicates; got != count || duplicates > 0 {
				t.Fatalf("got %d messages and %d duplicates, want %d and 0", got, duplicates, count)
			}
		})
	})
}

func TestBatchLimitGrowsOnlyWithABacklogAndIsResetByAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		sender, receiver := nodes[0], nodes[1]
		receiver.setLink(link{blocksDatagrams: true})
		firstBatchOfBacklog := func() int {
			receiver.setFailed(true)
			sender.send(20, 900)
			n.takeSent(receiver)
			receiver.setFailed(false)
			time.Sleep(time.Second)
			return len(n.takeSent(receiver)[0].batch)
		}
		for range 5 {
			sender.send(1, 0)
			time.Sleep(time.Second)
		}
		if got := firstBatchOfBacklog(); got > minBatch {
			t.Errorf("after lone messages: got %d bytes, want at most %d", got, minBatch)
		}
		if got := firstBatchOfBacklog(); got <= minBatch {
			t.Errorf("after a backlog: got %d bytes, want more than %d", got, minBatch)
		}
		receiver.setLink(link{blocksDatagrams: true, isSilent: true})
		sender.send(1, 0)
		receiver.setLink(link{blocksDatagrams: true})
		time.Sleep(2 * time.Second)
		if got := firstBatchOfBacklog(); got > minBatch {
			t.Errorf("after a failure: got %d bytes, want at most %d", got, minBatch)
		}
	})
}

func TestCertificateIsSentOnlyIfTheReceiverMayLackIt(t *testing.T) {
	for by, l := range map[transport]link{byDatagram: {}, byCall: {blocksDatagrams: true}} {
		t.Run(string(by), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNetwork(t)
				nodes := n.certified(t, "", "sender", "receiver")
				sender, receiver := nodes[0].start(), nodes[1].start()
				receiver.setLink(l)
				sendAndWait := func(delay time.Duration, wantCertificates ...bool) {
					t.Helper()
					sender.send(1, 0)
					time.Sleep(delay)
					sent := n.takeSent(receiver)
					wantTransports(t, sent, slices.Repeat([]transport{by}, len(wantCertificates))...)
					for i, want := range wantCertificates {
						if got := binary.BigEndian.Uint32(sent[i].batch[17:]) == 0; got != want {
							t.Fatalf("batch %d has the whole certificate: got %v, want %v", i, got, want)
						}
					}
				}
				sendAndWait(time.Minute, true)
				sendAndWait(time.Minute+1, false)
				sendAndWait(time.Second, true)
				receiver.all.Close()
				receiver.start()
				sendAndWait(time.Second, false, true)
				if got := len(receiver.got.bodies()); got != 4 || !receiver.got.last().Proven {
					t.Errorf("got %d messages, the last of them %+v; want 4 proven ones", got, receiver.got.last())
				}
			})
		})
	}
}

package broadcast

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestLostDatagramsAreRetriedAndThenAvoidedForAMinute(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, 30 * ms} {
		synctest.Test(t, func(t *testing.T) {
			n, nodes := startNodes(t, 2)
			sender, receiver := nodes[0], nodes[1]
			receiver.setLink(link{losesDatagrams: true, knownRoundTrip: roundTrip})
			sender.send(1, 0)
			time.Sleep(time.Minute)
			var want []string
			var at time.Duration
			for _, timeout := range []time.Duration{50 * ms, 100 * ms, 200 * ms, 400 * ms} {
				want = append(want, fmt.Sprint("datagram@", at))
				at += timeout + 2*roundTrip
			}
			want = append(want, fmt.Sprint("call@", at))
			if got := schedule(n.takeSent(receiver)); !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}

			receiver.setLink(link{})
			sender.send(1, 0)
			time.Sleep(at + ms)
			sender.send(1, 0)
			wantTransports(t, n.takeSent(receiver), byCall, byDatagram)
		})
	}
}

func TestDatagramTimeoutAdaptsToSlowAcknowledgments(t *testing.T) {
	property.Check(t, 30, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			n, nodes := startNodes(t, 2)
			sender, receiver := nodes[0], nodes[1]
			roundTrip := rapid.SampledFrom([]time.Duration{0, 20 * ms, 400 * ms}).Draw(t, "roundTrip")
			var mean time.Duration
			for _, delay := range rapid.SliceOfN(rapid.Int64Range(0, 700), 1, 8).Draw(t, "delays") {
				delay := time.Duration(delay) * ms
				receiver.setLink(link{delay: delay, knownRoundTrip: roundTrip})
				sender.send(1, 0)
				time.Sleep(2 * time.Second)
				mean += (max(delay-roundTrip, 0) - mean) / 8
			}
			n.takeSent(receiver)
			receiver.setLink(link{losesDatagrams: true, knownRoundTrip: roundTrip})
			sender.send(1, 0)
			time.Sleep(3 * time.Second)
			sent := n.takeSent(receiver)
			if got, want := sent[1].at.Sub(sent[0].at), 50*ms+2*roundTrip+3*mean; got != want {
				t.Fatalf("the first retry came after %v, want %v", got, want)
			}
		})
	})
}

func TestDatagramBudgetIsATokenBucket(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		const burst, refill = 400, 5 * ms
		var budget datagramBudget
		now, tokens := time.Unix(1e9, 0), burst
		for range 8 {
			refills := rapid.IntRange(0, 500).Draw(t, "refills")
			now, tokens = now.Add(time.Duration(refills)*refill), min(tokens+refills, burst)
			for range rapid.IntRange(0, 500).Draw(t, "datagrams") {
				if got, want := budget.take(now), tokens > 0; got != want {
					t.Fatalf("with %d tokens: got %v, want %v", tokens, got, want)
				}
				tokens = max(tokens-1, 0)
			}
		}
	})
}

func TestNodesShareTheDatagramBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := startNodes(t, 2)
		nodes[0].send(datagramBurst-1, 0)
		nodes[1].send(2, 0)
		wantTransports(t, n.takeSent(nodes[0]), byDatagram, byCall)
	})
}

func TestAcknowledgmentTokensAreDistinctAndNotZero(t *testing.T) {
	var acks pendingAcks
	seen := map[uint64]bool{0: true}
	for range 100 {
		token, _ := acks.expect()
		if seen[token] {
			t.Fatalf("got the token %d, want a new one other than 0", token)
		}
		seen[token] = true
	}
}

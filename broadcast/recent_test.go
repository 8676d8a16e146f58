package broadcast

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

type recentModel []recentMessage

func (m recentModel) stateSize() int {
	size := 3
	for _, message := range m {
		size += 6 + len(message.payload)
	}
	return size
}

func (m recentModel) fitsState() bool { return len(m) <= 256 && m.stateSize() <= 64<<10 }

func (m recentModel) with(message recentMessage) recentModel {
	m = append(m, message)
	slices.SortStableFunc(m, func(a, b recentMessage) int { return a.born.Compare(b.born) })
	for !m.fitsState() {
		m = m[1:]
	}
	return m
}

func (m recentModel) unexpired(now time.Time) recentModel {
	return slices.DeleteFunc(m, func(message recentMessage) bool { return now.Sub(message.born) >= 2*time.Minute })
}

func TestStateOffersTheNewestMessagesThatFit(t *testing.T) {
	// 71 records of 923 bytes fill a state exactly.
	overhead := recordHeader + len(gossipFrom(t, "x", 7, 1, ""))
	var payloads [][]byte
	for i, size := range []int{923, 924, 922, overhead, overhead + 1} {
		payloads = append(payloads, gossipFrom(t, "x", 7, uint64(i+1), strings.Repeat("m", size-overhead)))
	}
	property.Check(t, 40, func(t *rapid.T) {
		now := time.Unix(1e9, 0)
		var gossip, direct recent
		var wantGossip, wantDirect recentModel
		add := func(t *rapid.T, r *recent, model *recentModel) {
			age := rapid.SampledFrom([]time.Duration{0, time.Second, time.Minute, 2 * time.Minute}).Draw(t, "age")
			message := recentMessage{now.Add(-age), rapid.SampledFrom(payloads).Draw(t, "payload")}
			for range rapid.SampledFrom([]int{1, 2, 70, 130}).Draw(t, "count") {
				r.add(message.born, message.payload)
				*model = model.with(message)
			}
		}
		for range 8 {
			if rapid.Bool().Draw(t, "isDirect") {
				add(t, &direct, &wantDirect)
			} else {
				add(t, &gossip, &wantGossip)
			}
			now = now.Add(rapid.SampledFrom([]time.Duration{0, time.Second, time.Minute}).Draw(t, "pause"))
			wantGossip, wantDirect = wantGossip.unexpired(now), wantDirect.unexpired(now)

			want := slices.Concat(wantGossip, wantDirect)
			for !want.fitsState() {
				want = slices.Delete(want, len(wantGossip), len(wantGossip)+1)
			}
			checkState(t, gossip.filledFrom(&direct, now), want, now)

			var wantDigest uint64
			for _, message := range wantGossip {
				wantDigest += hashOf(message.payload)
			}
			if gossip.digest != wantDigest {
				t.Fatalf("got the digest %x, want %x", gossip.digest, wantDigest)
			}
		}
	})
}

func checkState(t *rapid.T, offered *recent, want recentModel, now time.Time) {
	if got := stateHeader + offered.bytes; got != want.stateSize() {
		t.Fatalf("got a state of %d bytes, want %d", got, want.stateSize())
	}
	records, err := parseState(offered.encode(now), false)
	if err != nil || len(records) != len(want) {
		t.Fatalf("got %d messages and %v, want %d", len(records), err, len(want))
	}
	for i, r := range records {
		if wantAge := now.Sub(want[i].born); r.age != wantAge || !bytes.Equal(r.payload, want[i].payload) {
			t.Fatalf("message %d has %d bytes and is %v old, want %d and %v", i, len(r.payload), r.age, len(want[i].payload), wantAge)
		}
	}
}

func TestClockThatIsSetBackGivesNoNegativeAge(t *testing.T) {
	now := time.Now()
	var r recent
	r.add(now, gossipFrom(t, "x", 7, 1, "m"))
	if records, err := parseState(r.encode(now.Add(-time.Hour)), false); err != nil || records[0].age != 0 {
		t.Errorf("got %v and %v, want one message of age 0", records, err)
	}
}

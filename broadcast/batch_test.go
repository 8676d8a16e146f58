package broadcast

import (
	"bytes"
	"encoding/hex"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func sealedEntry(seal, envelope string, born time.Time) *logEntry {
	return newLogEntry(wirefmt.AppendSealed(nil, []byte(seal), []byte(envelope)), true, born)
}

func readBatch(batch, base []byte) (header batchHeader, payloads [][]byte, err error) {
	r, err := openBatch(batch)
	if err != nil {
		return header, nil, err
	}
	if err := r.useBase(base); err != nil {
		return header, nil, err
	}
	for r.more() {
		payload, _, err := r.next()
		if err != nil {
			return header, nil, err
		}
		payloads = append(payloads, payload)
	}
	return r.batchHeader, payloads, nil
}

func TestBatchFormat(t *testing.T) {
	now := time.Now()
	entries := []*logEntry{sealedEntry("cert-A", "one", now.Add(-300*time.Millisecond)), sealedEntry("cert-B", "two", now)}
	batch, count := encodeBatch(batchHeader{carrier: 7, token: 9, first: 5, settled: 3}, []byte("cert-0"), entries, minBatch, now)
	want := "b1" + "0000000000000007" + "0000000000000009" + "95742103" + "05" + "02" +
		"ac02" + "05" + "0141" + "036f6e65" + // 300 ms, five shared bytes, "A", "one"
		"00" + "05" + "0142" + "0374776f"
	if got := hex.EncodeToString(batch); got != want || count != 2 {
		t.Errorf("got %d messages in\n%s, want 2 in\n%s", count, got, want)
	}
	if got, want := hex.EncodeToString(encodeAck(9)), "b20000000000000009"; got != want {
		t.Errorf("got the acknowledgment %s, want %s", got, want)
	}
}

func TestBatchesRoundTripWithinTheirLimit(t *testing.T) {
	random := testwait.Rand("batches")
	text := func(size int) string {
		b := make([]byte, size)
		for i := range b {
			b[i] = byte(random.IntN(3))
		}
		return string(b)
	}
	now := time.Now()
	for range testwait.Size(40, 200) {
		var entries []*logEntry
		certificate := text(random.IntN(300))
		for range 1 + random.IntN(50) {
			entries = append(entries, sealedEntry(certificate+text(1+random.IntN(72)), text(random.IntN(1000)), now))
		}
		var base []byte
		for first := 0; first < len(entries); {
			limit := minBatch + random.IntN(8<<10)
			want := batchHeader{carrier: 1, token: random.Uint64(), first: uint64(first), settled: uint64(random.IntN(first + 1))}
			batch, count := encodeBatch(want, base, entries[first:], limit, now)
			header, payloads, err := readBatch(batch, base)
			if err != nil || header != want || len(batch) > limit || count == 0 {
				t.Fatalf("got %+v with %d messages in %d bytes and %v, want %+v within %d bytes", header, count, len(batch), err, want, limit)
			}
			if !slices.EqualFunc(payloads, entries[first:first+count], func(p []byte, e *logEntry) bool { return bytes.Equal(p, e.payload) }) {
				t.Fatalf("the %d messages from %d have changed", count, first)
			}
			first += count
			base = entries[first-1].seal
		}
	}
}

func TestBatchOfExactlyTheLimitIsAccepted(t *testing.T) {
	now := time.Now()
	entry := newLogEntry(make([]byte, maxBatchedMessage), false, now)
	entries := slices.Repeat([]*logEntry{entry}, (256<<10)/maxBatchedMessage-1)
	short, _ := encodeBatch(batchHeader{carrier: 1}, nil, entries, maxBatch, now)
	const fields = 5 // the age and the lengths of the last message
	entries = append(entries, newLogEntry(make([]byte, 256<<10-len(short)-fields), false, now))
	batch, count := encodeBatch(batchHeader{carrier: 1}, nil, entries, maxBatch, now)
	if _, payloads, err := readBatch(batch, nil); err != nil || len(batch) != 256<<10 || len(payloads) != count {
		t.Errorf("got %d messages in %d bytes and %v, want %d in 256 KiB", len(payloads), len(batch), err, count)
	}
	if _, err := openBatch(append(batch, 0)); !errors.As(err, new(*codec.LimitError)) {
		t.Errorf("with one more byte: got %v, want a LimitError", err)
	}
}

func TestTruncatedOrInvalidBatchIsRejected(t *testing.T) {
	now := time.Now()
	entries := []*logEntry{sealedEntry("cert", "one", now)}
	good, _ := encodeBatch(batchHeader{carrier: 1, first: 300}, nil, entries, minBatch, now)
	withoutCarrier, _ := encodeBatch(batchHeader{}, nil, entries, minBatch, now)
	invalid := [][]byte{withoutCarrier, append([]byte{ackMagic}, good[1:]...)}
	for size := range len(good) {
		invalid = append(invalid, good[:size])
	}
	for _, batch := range invalid {
		if _, _, err := readBatch(batch, nil); !errors.Is(err, errBadBatch) {
			t.Errorf("%x: got %v, want %v", batch, err, errBadBatch)
		}
		if token, ok := parseAck(batch); ok {
			t.Errorf("%x: got an acknowledgment of %d, want none", batch, token)
		}
	}
}

func TestBatchNeedsTheSealThatItRefersTo(t *testing.T) {
	now := time.Now()
	batch, _ := encodeBatch(batchHeader{carrier: 1}, []byte("cert-0"), []*logEntry{sealedEntry("cert-A", "one", now)}, minBatch, now)
	for _, base := range []string{"", "cerT-0"} {
		if _, _, err := readBatch(batch, []byte(base)); !errors.Is(err, errUnknownBase) {
			t.Errorf("with the seal %q: got %v, want %v", base, err, errUnknownBase)
		}
	}
}

// A receiver may have to resend any message that it accepts, if the original sender fails.
func TestEveryAcceptedMessageFitsTheSmallestBatch(t *testing.T) {
	now := time.Now()
	header := batchHeader{carrier: 1, first: 1 << 62}
	for size := minBatch - 100; size <= minBatch; size++ {
		entries := []*logEntry{sealedEntry(string(make([]byte, 300)), string(make([]byte, size-300)), now.Add(-retention))}
		batch, _ := encodeBatch(header, nil, entries, maxBatch, now)
		if _, _, err := readBatch(batch, nil); err == nil && len(batch) > minBatch {
			t.Errorf("accepted a message of %d bytes, whose batch has %d", size, len(batch))
		}
	}
}

func FuzzReadBatch(f *testing.F) {
	now := time.Now()
	for _, entries := range [][]*logEntry{
		{sealedEntry("cert-A", "one", now), sealedEntry("cert-B", "two", now)},
		{newLogEntry(gossipFrom(f, "x", 7, 1, "one"), false, now)},
	} {
		batch, _ := encodeBatch(batchHeader{carrier: 7, token: 1, first: 300, settled: 1}, nil, entries, minBatch, now)
		fuzzing.Add(f, batch)
	}
	fuzzing.Add(f, encodeAck(1))
	f.Fuzz(func(t *testing.T, b []byte) {
		parseAck(b)
		fuzzing.Allocs(t, len(b), func() {
			if r, err := openBatch(b); err == nil {
				_, _, _ = r.next()
			}
		})
		header, payloads, _ := readBatch(b, nil)
		isTooLarge := func(p []byte) bool { return len(p) > maxBatchedMessage+wirefmt.SealedOverhead }
		if header.settled > header.first || slices.ContainsFunc(payloads, isTooLarge) {
			t.Errorf("accepted %+v with %x", header, payloads)
		}
	})
}

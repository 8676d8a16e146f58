package sp

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A stamp must look like two bridges to every SP program.
func FuzzStamp(f *testing.F) {
	for _, t := range []time.Duration{0, stampUnit, 1 << 31 * stampUnit, 20 * 365 * 24 * time.Hour} {
		fuzzing.Add(f, binary.BigEndian.AppendUint32(appendStamp(nil, t), 1<<31))
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		stamp, ok := parseStamp(frame)
		if !ok {
			return
		}
		again := binary.BigEndian.AppendUint32(appendStamp(nil, stamp), 1<<31)
		if header, _, _ := wire.SplitRequest(again); len(header) != len(again) || string(again[:stampSize]) != string(frame[:stampSize]) {
			t.Errorf("%x became %x, with a header of %d bytes", frame, again, len(header))
		}
	})
}

func TestPeerClockUsesTheQuickestReply(t *testing.T) {
	var c peerClock
	for _, step := range []struct {
		what             string
		stamp, now, want time.Duration
	}{
		{"the first reply", 30 * time.Millisecond, 10 * time.Millisecond, 20 * time.Millisecond},
		{"a delayed reply", time.Second, 10*time.Millisecond + 5*time.Second, 19 * time.Millisecond},
		{"only delayed replies", 40 * time.Second, 10*time.Millisecond + 50*time.Second, 10 * time.Millisecond},
		{"this machine was suspended", 2 * time.Minute, time.Minute, time.Minute},
	} {
		c.observe(step.stamp, step.now)
		if got := time.Duration(c.offset.Load()); got != step.want {
			t.Errorf("%s: got the offset %v, want %v", step.what, got, step.want)
		}
	}
}

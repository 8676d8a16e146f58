package wire

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestBalanceFramesKeepTheirBytes(t *testing.T) {
	const rehome, window = "\x02s1", "\x33\x90"
	if got := string(Rehome("s1")); got != rehome {
		t.Errorf("FrameRehome is %q, want %q", got, rehome)
	}
	if member, err := ParseRehome([]byte(rehome + "later fields")); member != "s1" || err != nil {
		t.Errorf("ParseRehome = %q, %v; want s1, nil", member, err)
	}
	if got := string(RedialWindow(13200 * time.Millisecond)); got != window {
		t.Errorf("FrameRedialWindow is %q, want %q", got, window)
	}
	if got, err := ParseRedialWindow([]byte(window)); got != 13200*time.Millisecond || err != nil {
		t.Errorf("ParseRedialWindow = %v, %v; want 13.2s, nil", got, err)
	}
}

func FuzzBalanceFrames(f *testing.F) {
	fuzzing.Add(f, Rehome("s1"))
	fuzzing.Add(f, RedialWindow(time.Second))
	f.Fuzz(func(t *testing.T, b []byte) {
		if member, err := ParseRehome(b); err == nil && string(Rehome(member)) != string(b[:1+len(member)]) {
			t.Errorf("%x parsed to %q, which encodes differently", b, member)
		}
		if window, err := ParseRedialWindow(b); err == nil && string(RedialWindow(window)) != string(b[:2]) {
			t.Errorf("%x parsed to %v, which encodes differently", b, window)
		}
	})
}

package homeconn

import (
	"io"
	"net/netip"
	"testing"
	"time"
)

func TestSourcesAreAlikeUnlessAKnownAddressDiffers(t *testing.T) {
	a, b, unknown := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), netip.Addr{}
	s := Source{a, a}
	for other, want := range map[Source]bool{{a, a}: true, {a, unknown}: true, {a, b}: false, {b, a}: false, {b, unknown}: false} {
		if s.IsLike(other) != want || other.IsLike(s) != want {
			t.Errorf("%v is like %v: want %v in both directions", s, other, want)
		}
	}
}

func TestHandlersRunInOrderUntilOneFails(t *testing.T) {
	var frames Frames[string]
	var ran []int
	for i, err := range []error{nil, io.EOF, nil} {
		frames.Add(func(string, byte, []byte) error {
			ran = append(ran, i)
			return err
		})
	}
	if err := frames.Handle("conn", 1, nil); err != io.EOF {
		t.Errorf("got %v, want the handler's error", err)
	}
	wantSlice(t, "handlers", ran, 0, 1)
}

func TestIntervalsSuitRoutersAndSlowNetworks(t *testing.T) {
	const routerTimeout, firstRetransmission = 30 * time.Second, time.Second
	if PowerSaveInterval >= routerTimeout {
		t.Errorf("a router may drop a connection that is idle for %v", PowerSaveInterval)
	}
	if DialTime <= firstRetransmission || MaxRedialWindow < DialTime {
		t.Errorf("a dial of %v must survive a lost SYN, and fit into a redial window of %v", DialTime, MaxRedialWindow)
	}
}

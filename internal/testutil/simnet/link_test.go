package simnet

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// carry writes size bytes to x, and returns how long y took to read them.
func carry(t *testing.T, x, y net.Conn, size int) time.Duration {
	t.Helper()
	begun := time.Now()
	go func() { _, _ = x.Write(make([]byte, size)) }()
	if _, err := io.CopyN(io.Discard, y, int64(size)); err != nil {
		t.Error(err)
	}
	return time.Since(begun)
}

func near(got, want time.Duration) bool { return got > want*95/100 && got < want*105/100 }

func TestStreamFillsItsLink(t *testing.T) {
	for name, c := range map[string]struct {
		link Fault
		size int
		want time.Duration
	}{
		"thin": {Fault{Rate: 200_000, Buffer: 2 * time.Second}, 1 << 20, 42 * time.Second},
		"far":  {Fault{Rate: 100_000_000, Latency: 60 * time.Millisecond}, 12_500_000, 1060 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inFixture(t, func(t *testing.T, w *fixture) {
				c.link.Hits = everywhere
				w.n.Add(c.link)
				if took := carry(t, w.x, w.y, c.size); !near(took, c.want) {
					t.Errorf("took %v, want %v", took, c.want)
				}
			})
		})
	}
}

func TestSecondStreamWaitsForTheBufferOnly(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		l, _ := w.b.Listen("10.0.0.2:81")
		defer l.Close()
		x, _ := w.a.DialContext(t.Context(), "10.0.0.2:81")
		y, _ := l.Accept()
		w.n.Add(Fault{Hits: everywhere, Rate: 1_000_000, Buffer: time.Second})
		bulk := make(chan time.Duration)
		go func() { bulk <- carry(t, w.x, w.y, 1<<20) }()
		time.Sleep(3 * time.Second)
		if took := carry(t, x, y, 1); !near(took, time.Second) {
			t.Errorf("a byte took %v behind a one-second buffer, want about 1s", took)
		}
		<-bulk
	})
}

func TestProgressFollowsTheAcknowledgements(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.n.Add(Fault{Hits: everywhere, Rate: 800_000, Latency: 500 * time.Millisecond})
		if _, err := w.x.Write(make([]byte, 200_000)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second) // the one-second round trip, plus one second of transfer
		p, _ := w.x.(underlay.ProgressConn).Progress()
		if p.Acknowledged < 95_000 || p.Acknowledged > 100_000 || p.Pending != 200_000-int(p.Acknowledged) || !near(p.RoundTrip, time.Second) {
			t.Errorf("got %+v, want half of the bytes and a round trip of a second", p)
		}
	})
}

func TestRemovingARateLimitReleasesUnsentBytes(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		time.AfterFunc(time.Second, w.n.Add(Fault{Hits: everywhere, Rate: 200_000}))
		if took := carry(t, w.x, w.y, 1<<20); !near(took, time.Second) {
			t.Errorf("took %v, want little more than the second of the fault", took)
		}
	})
}

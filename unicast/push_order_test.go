package unicast_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// A rawPusher sends pushes as node9, with sequence numbers that the test chooses.
type rawPusher struct {
	t    *testing.T
	conn *sp.PushConn
}

func newRawPusher(t *testing.T, url string) *rawPusher {
	t.Helper()
	conn, err := sp.DialPushConn(within(t), url, spConfig(t, sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &rawPusher{t, conn}
}

func (p *rawPusher) push(seqs ...uint64) {
	p.t.Helper()
	for _, seq := range seqs {
		env := wirefmt.Envelope{Kind: codec.KindPush, ID: wirefmt.NewID(9, seq), From: "node9", To: "node2", Topic: strconv.Itoa(int(seq))}
		b, err := env.Append(nil)
		if err == nil {
			err = p.conn.Send(within(p.t), b)
		}
		if err == nil {
			err = p.conn.Drain(within(p.t))
		}
		if err != nil {
			p.t.Fatal(err)
		}
	}
}

func wantTopics(t *testing.T, came <-chan string, seqs ...int) {
	t.Helper()
	for _, seq := range seqs {
		if topic := testwait.Receive(t, "a push", came); topic != strconv.Itoa(seq) {
			t.Fatalf("got push %s, want %d", topic, seq)
		}
	}
}

// Pushes on an abandoned connection are handled before those on the next connection, or else dropped. They are never
// handled after them.
func TestOvertakenPushesAreDropped(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h, came := topics()
		m := w.listen(t, "node2", h, unicast.Config{})
		url := w.url("node2", unicast.ServicePull)
		one, two := newRawPusher(t, url), newRawPusher(t, url)
		one.push(1, 2, 3)
		wantTopics(t, came, 1, 2, 3)
		two.push(11, 12) // the first connection stays open, as in a partition
		wantTopics(t, came, 11, 12)
		one.push(4, 5) // these were sent before 11 and 12
		testwait.For(t, "they are dropped", func() bool { return m.Stats().Push.Overtaken == 2 })
		two.push(13)
		wantTopics(t, came, 13)
		// An old push is dropped even if it arrives on a new connection.
		newRawPusher(t, url).push(6)
		testwait.For(t, "it is dropped", func() bool { return m.Stats().Push.Overtaken == 3 })
		if s := m.Stats().Push; s.Handled != 6 || s.Received != 9 {
			t.Errorf("got stats %+v, want 6 handled and 9 received", s)
		}
	})
}

func TestClosedConnectionIsDrainedBeforeNextOne(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		came := make(chan string, 100)
		let := make(chan struct{})
		w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			came <- m.Topic
			<-let
			return nil, nil
		}), unicast.Config{})
		url := w.url("node2", unicast.ServicePull)
		one := newRawPusher(t, url)
		one.push(1, 2, 3, 4, 5)
		wantTopics(t, came, 1)
		one.conn.Close()
		two := newRawPusher(t, url)
		two.push(6, 7)
		time.Sleep(1500 * time.Millisecond) // long enough for two to give up waiting
		close(let)
		wantTopics(t, came, 2, 3, 4, 5, 6, 7)
	})
}

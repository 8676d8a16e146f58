package control

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

const heartbeat = 2 * time.Second

func newEnd(conn net.Conn) *Conn { return New(conn, func() { _ = conn.Close() }, heartbeat, 0) }

func ignore(byte, []byte) error { return nil }

func run(c *Conn, h Handler) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- c.Run(h) }()
	return ended
}

func TestHeartbeatsKeepBothEndsAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		leaf := newEnd(a)
		leafEnded := run(leaf, Handler{Frame: ignore, Late: func() { t.Error("an echo is late") }})
		homeEnded := run(newEnd(b), Handler{Frame: ignore})
		time.Sleep(time.Hour)
		if len(leafEnded)+len(homeEnded) > 0 {
			t.Fatal("one end closed a healthy connection")
		}
		leaf.Close()
		<-leafEnded
		if err := <-homeEnded; err != io.EOF {
			t.Errorf("the home's Run returned %v, want io.EOF", err)
		}
	})
}

func TestSilentHomeIsLateAndThenGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, b) }()
		begun, late := time.Now(), make(chan time.Duration, 8)
		err := newEnd(a).Run(Handler{Frame: ignore, Late: func() { late <- time.Since(begun) }})
		if first := <-late; first != heartbeat/4 || !errors.Is(err, ErrSilent) || time.Since(begun) != 5*heartbeat/2 {
			t.Errorf("Late was called after %v and Run returned after %v with %v; want %v, %v and ErrSilent", first, time.Since(begun), err, heartbeat/4, 5*heartbeat/2)
		}
	})
}

func TestSlowFrameDoesNotTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		go func() {
			for _, next := range AppendFrame(nil, wire.FrameMsg, make([]byte, 100)) {
				time.Sleep(2 * heartbeat)
				_, _ = b.Write([]byte{next})
			}
		}()
		if kind, body, err := newEnd(a).Read(); kind != wire.FrameMsg || len(body) != 100 {
			t.Errorf("got kind %d, %d bytes, %v; want a state frame of 100 bytes", kind, len(body), err)
		}
	})
}

func TestQueueIsBounded(t *testing.T) {
	c, sent := newEnd(nil), 0
	for c.Send(wire.FrameMsg, make([]byte, 1000)) {
		if sent += 1000; sent > 2*maxQueued {
			t.Fatal("Send accepted more than twice maxQueued")
		}
	}
}

// A replay is a connection that reads from a fixed input.
type replay struct {
	net.Conn
	io.Reader
}

func (r replay) Read(b []byte) (int, error)    { return r.Reader.Read(b) }
func (replay) SetReadDeadline(time.Time) error { return nil }

func FuzzRead(f *testing.F) {
	fuzzing.Add(f, AppendFrame(nil, wire.FrameHeartbeat, wire.Heartbeat(time.Second)))
	fuzzing.Add(f, []byte{0, 0xff, 0xff, 0xff, wire.FrameMsg})
	fuzzing.Add(f, wire.Message(wire.KindError, "Error", "no"))
	f.Fuzz(func(t *testing.T, b []byte) {
		read := func() (byte, []byte, error) { return newEnd(replay{Reader: bytes.NewReader(b)}).Read() }
		fuzzing.AllocsWithin(t, wire.MaxFrame+64<<10, func() { _, _, _ = read() })
		if kind, body, err := read(); err == nil && !bytes.HasPrefix(b, AppendFrame(nil, kind, body)) {
			t.Errorf("input %x was read as kind %d with body %x, which does not match it", b, kind, body)
		}
	})
}

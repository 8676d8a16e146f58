package netconn_test

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestCloseWrite(t *testing.T) {
	testwait.Heavy(t)
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		io.WriteString(near, "question")
		must(t, near.CloseWrite())
		_, err := near.Write([]byte("more"))
		wantError(t, err, nil, "CloseWrite")
		if got, err := io.ReadAll(far); err != nil || string(got) != "question" {
			t.Fatalf("read %q, %v; want question", got, err)
		}
		time.Sleep(5 * time.Minute)
		io.WriteString(far, "answer")
		must(t, far.Close())
		if got, err := io.ReadAll(near); err != nil || string(got) != "answer" {
			t.Fatalf("read %q, %v; want answer", got, err)
		}
	})
}

// readWhileWriting reads until an error occurs, and writes a few bytes before each read. If the peer closed its socket
// too early, those writes would cause a TCP reset that discards undelivered data.
func readWhileWriting(conn net.Conn, pause time.Duration) ([]byte, error) {
	var all []byte
	buf := make([]byte, 16<<10)
	for {
		conn.Write([]byte("ok"))
		time.Sleep(pause)
		n, err := conn.Read(buf)
		all = append(all, buf[:n]...)
		if err != nil {
			return all, err
		}
	}
}

func TestCloseLosesNoWrittenBytes(t *testing.T) {
	testwait.Heavy(t)
	check := func(t *testing.T, writer, reader net.Conn, size int, pause time.Duration) {
		data := conntest.Pattern(size)
		go func() {
			writer.Write(data)
			writer.Close()
		}()
		if got, err := readWhileWriting(reader, pause); err != io.EOF || !bytes.Equal(got, data) {
			t.Errorf("read %d of %d bytes, then %v", len(got), len(data), err)
		}
		reader.Close()
	}
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		check(t, near, far, 2<<20, 200*time.Millisecond)
		near, far = connect(t, a, b)
		check(t, far, near, 2<<20, 200*time.Millisecond)
		testwait.For(t, "the sockets to be closed", func() bool {
			return a.Net.Stats().Outgoing+b.Net.Stats().Incoming == 0
		})
	})
	t.Run("loopback", func(t *testing.T) {
		onLoopback(t, func(t *testing.T, a, b *parley.Node) {
			near, far := connect(t, a, b)
			check(t, near, far, 4<<20, 100*time.Microsecond)
		})
	})
}

// The write deadline expires in the middle of a TLS record. The rest of the record must be sent without another call of
// Write.
func TestBytesReportedByTimedOutWriteArrive(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		near, far := connect(t, start(c, "a"), start(c, "b"))
		data := conntest.Pattern(2 << 20)
		n := fill(t, near, data)
		got := make([]byte, len(data))
		_, err := io.ReadFull(far, got[:n])
		must(t, err)

		must(t, near.SetWriteDeadline(time.Time{}))
		go near.Write(data[n:])
		if _, err := io.ReadFull(far, got[n:]); err != nil || !bytes.Equal(got, data) {
			t.Errorf("the received data differs from the sent data; read error: %v", err)
		}
	})
}

func TestWriterLearnsThatThePeerHasClosed(t *testing.T) {
	eachPath(t, func(t *testing.T, _ *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		must(t, near.Close())
		wantError(t, readError(near), net.ErrClosed)
		var err error
		for range 1000 {
			if _, err = far.Write(make([]byte, 16<<10)); err != nil {
				break
			}
			time.Sleep(time.Millisecond)
		}
		wantError(t, err, netconn.ErrLost)
	})
}

func TestClosedConnectionGivesUpOnAPeerThatNeverReads(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		near, _ := connect(t, a, start(c, "b"))
		fill(t, near, make([]byte, 2<<20))
		within(t, 0, func() { must(t, near.Close()) })
		time.Sleep(55 * time.Second)
		if s := a.Net.Stats(); s.Outgoing != 1 {
			t.Errorf("before Config.Linger: got %+v, want 1 outgoing connection", s)
		}
		time.Sleep(10 * time.Second)
		if s := a.Net.Stats(); s.Outgoing != 0 || s.Abandoned != 1 {
			t.Errorf("after Config.Linger: got %+v, want no outgoing connections and 1 abandoned", s)
		}
	})
}

package tunnel

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// programAndEnd returns both ends of a TCP connection.
func programAndEnd(t *testing.T) (*net.TCPConn, End) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	program, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	program.SetDeadline(time.Now().Add(testwait.Limit))
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return program.(*net.TCPConn), Socket(accepted)
}

func startJoin(t *testing.T, a, b End) {
	var joined sync.WaitGroup
	joined.Go(func() { Join(t.Context(), a, b) })
	t.Cleanup(joined.Wait)
}

var errGone = errors.New("gone")

// goneEnd fails every write, but still has data to read.
type goneEnd struct {
	io.Reader
	rejected chan struct{}
}

func (g goneEnd) Write([]byte) (int, error) {
	close(g.rejected)
	return 0, errGone
}
func (goneEnd) poller() func([]byte) (int, error) { return nil }
func (goneEnd) wire() net.Conn                    { return nil }
func (goneEnd) lost(err error) error              { return err }
func (goneEnd) closeWrite() error                 { return nil }
func (goneEnd) interrupt()                        {}
func (goneEnd) finish(context.Context, error)     {}

func TestWritesOfAnySizeAreForwardedImmediately(t *testing.T) {
	client, a := programAndEnd(t)
	server, b := programAndEnd(t)
	left, right := net.Pipe()
	startJoin(t, a, newFramedEnd(left))
	startJoin(t, b, newFramedEnd(right))
	random := testwait.Rand(t.Name())
	for _, size := range []int{1, smallRead - 1, smallRead, smallRead + 1, largeBuffer, largeBuffer + smallRead, 1 << 20, 1} {
		sent, got := make([]byte, size), make([]byte, size)
		for i := range sent {
			sent[i] = byte(random.Int())
		}
		go client.Write(sent)
		if _, err := io.ReadFull(server, got); err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("%d bytes have not arrived as sent: %v", size, err)
		}
	}
}

func TestAnswerOutlivesARejectedUpload(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux tells which bytes a reset would drop")
	}
	client, end := programAndEnd(t)
	answer := strings.Repeat("too large\n", 1<<20)
	server := goneEnd{io.MultiReader(strings.NewReader(answer), iotest.ErrReader(errGone)), make(chan struct{})}
	startJoin(t, end, server)
	client.Write([]byte("upload"))
	testwait.Receive(t, "the upload", server.rejected)
	if got, err := io.ReadAll(client); len(got) != len(answer) || err == nil {
		t.Errorf("read %d of %d bytes and then %v; want all, and a reset", len(got), len(answer), err)
	}
}

func TestWriterThatNeverReadsLearnsOfTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, end := net.Pipe()
		startJoin(t, Socket(end), goneEnd{strings.NewReader("answer"), make(chan struct{})})
		begun := time.Now()
		if _, err := client.Write(make([]byte, 1<<20)); err == nil || time.Since(begun) != stallTime {
			t.Errorf("the write returned %v after %v, want an error after stallTime", err, time.Since(begun))
		}
	})
}

func FuzzFrames(f *testing.F) {
	fuzzing.Add(f, []byte("d\x00\x02hie\x00\x00"))
	fuzzing.Add(f, []byte("d\x00\x00f\x00\x0f"+`{"code":"busy"}`))
	f.Fuzz(func(t *testing.T, frames []byte) {
		end := newFramedEnd(nil)
		end.in.Reset(bytes.NewReader(frames))
		got, err := io.ReadAll(end)
		if err == nil && (len(got)+frameHead > len(frames) || !bytes.Contains(frames, []byte{frameEnd})) {
			t.Errorf("%q ended cleanly after %q, want an error", frames, got)
		}
	})
}

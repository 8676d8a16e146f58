package sp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A memConn is a net.Conn that reads from in and writes to out.
type memConn struct {
	net.Conn // nil; only the methods below work
	in       io.Reader
	out      bytes.Buffer
}

func (c *memConn) Read(b []byte) (int, error)     { return c.in.Read(b) }
func (c *memConn) Write(b []byte) (int, error)    { return c.out.Write(b) }
func (*memConn) SetReadDeadline(time.Time) error  { return nil }
func (*memConn) SetWriteDeadline(time.Time) error { return nil }
func (*memConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*memConn) Close() error                     { return nil }

func memPipe(in io.Reader, maxFrame int) (mangosPipe, *memConn) {
	c := &memConn{in: in}
	set := quietSettings(wire.Pair)
	set.maxFrame, set.QueueBytes, set.StallTimeout = maxFrame, 64<<20, time.Minute
	return mangosPipe{newPipe(c, peerInfo{}, set, func() {})}, c
}

// outgoing builds a message like those that a mangos protocol sends.
func outgoing(header, body []byte) *mangos.Message {
	m := mangos.NewMessage(0)
	m.Header = append(m.Header, header...)
	m.Body = body
	return m
}

// The sizes straddle every buffer threshold of the reader and writer.
func TestPipeFrames(t *testing.T) {
	const limit = 1 << 20
	var sizes []int
	for _, n := range []int{0, stream.InPlace - wire.LengthSize, stream.InPlace, stream.ChunkSize - wire.LengthSize, stream.StallStep, 2 * stream.StallStep, 1 << 18, limit} {
		sizes = append(sizes, max(0, n-1), n)
		if n < limit {
			sizes = append(sizes, n+1)
		}
	}
	out, conn := memPipe(nil, limit)
	for _, n := range sizes {
		body := conntest.Pattern(n)
		if err := out.Send(outgoing(body[:min(n, 4)], body[min(n, 4):])); err != nil {
			t.Fatal(err)
		}
	}
	if err := out.out.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	var want []byte
	for _, n := range sizes {
		want = append(want, conntest.Frame(conntest.Pattern(n))...)
	}
	if !bytes.Equal(conn.out.Bytes(), want) {
		t.Fatal("the written bytes are not the expected SP frames")
	}
	in, _ := memPipe(&conn.out, limit)
	for _, n := range sizes {
		m, err := in.Recv()
		if err != nil || !bytes.Equal(m.Body, conntest.Pattern(n)) {
			t.Fatalf("message of %d bytes: wrong body or error %v", n, err)
		}
		m.Free()
	}
	if _, err := in.Recv(); !errors.Is(err, wire.ErrPeerClosed) {
		t.Errorf("after the last message: got %v, want ErrPeerClosed", err)
	}
}

func TestPipeRejectsOversizedLengths(t *testing.T) {
	for _, size := range []uint64{101, math.MaxInt64, math.MaxInt64 + 1, math.MaxUint64} {
		p, _ := memPipe(bytes.NewReader(binary.BigEndian.AppendUint64(nil, size)), 100)
		_, err := p.Recv()
		want := fmt.Sprintf("%d bytes, the limit is 100 bytes", size)
		if !errors.Is(err, ErrOversized) || !strings.Contains(err.Error(), want) || errors.Is(err, ErrTooLarge) || p.set.stats.tooLarge.Load() != 1 {
			t.Errorf("length %d: got %v and tooLarge %d, want ErrOversized and 1", size, err, p.set.stats.tooLarge.Load())
		}
	}
}

func TestPipeReportsTruncatedMessage(t *testing.T) {
	whole := conntest.Frame(conntest.Pattern(300))
	for n := 1; n < len(whole); n++ {
		p, _ := memPipe(bytes.NewReader(whole[:n]), 1000)
		if _, err := p.Recv(); !errors.Is(err, wire.ErrTruncated) {
			t.Fatalf("truncated after %d bytes: got %v, want ErrTruncated", n, err)
		}
	}
}

func TestPipeAllocatesLittleForLengthPrefixAlone(t *testing.T) {
	const limit, claims = 16 << 20, 20
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range claims {
		p, _ := memPipe(bytes.NewReader(binary.BigEndian.AppendUint64(nil, limit)), limit)
		if _, err := p.Recv(); !errors.Is(err, wire.ErrTruncated) {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if got := (after.TotalAlloc - before.TotalAlloc) / claims; got > 192<<10 {
		t.Errorf("a length prefix of %d allocated %d bytes, want at most 192 KiB", limit, got)
	}
}

// A peer that reads just fast enough to avoid the per-step timeout still hits the whole-message timeout. That timeout
// applies only to accepted connections.
func TestPipeWholeWriteIsBounded(t *testing.T) {
	for _, dialed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			here, there := net.Pipe()
			set := quietSettings(wire.Pair)
			set.QueueBytes = 64 << 20
			gone := func() {}
			if dialed {
				gone = nil
			}
			p := mangosPipe{newPipe(here, peerInfo{}, set, gone)}
			var wg sync.WaitGroup
			wg.Go(func() {
				for {
					time.Sleep(3 * time.Second)
					if _, err := io.CopyN(io.Discard, there, stream.StallStep/2); err != nil {
						return
					}
				}
			})
			began := time.Now()
			err := p.Send(outgoing(nil, make([]byte, stream.WholeStep)))
			if err == nil {
				err = p.out.Drain(t.Context())
			}
			if err != nil {
				err = p.closeCause()
			}
			switch took := time.Since(began); {
			case dialed && err != nil:
				t.Errorf("dialed connection: got %v, want nil", err)
			case !dialed && (!errors.Is(err, errStalled) || took != 30*time.Second):
				t.Errorf("accepted connection: after %v got %v, want 30s and errStalled", took, err)
			}
			_ = p.Close()
			_ = there.Close()
			wg.Wait()
		})
	}
}

func FuzzPipe(f *testing.F) {
	fuzzing.Add(f, []byte("\x00\x00\x00\x00\x00\x00\x00\x03abc"))
	fuzzing.Add(f, []byte("\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01x"))
	fuzzing.Add(f, []byte("\xff\x00\x00\x00\x00\x00\x00\x03abc"))
	fuzzing.Add(f, []byte("\x00\x00\x00\x00\x00\x01\x00\x00abc"))
	fuzzing.Add(f, []byte(strings.Repeat("\x00\x00\x00\x00\x00\x00\x00\x02hi", 1000)))
	f.Fuzz(func(t *testing.T, b []byte) {
		const limit = 1 << 16
		fuzzing.Allocs(t, len(b), func() {
			p, _ := memPipe(bytes.NewReader(b), limit)
			for m, err := p.Recv(); err == nil; m, err = p.Recv() {
				m.Free()
			}
			p.in.Close()
		})
		p, _ := memPipe(bytes.NewReader(b), limit)
		var again []byte
		for {
			m, err := p.Recv()
			if err != nil {
				break
			}
			if len(m.Body) > limit {
				t.Fatalf("received %d bytes, more than the limit", len(m.Body))
			}
			again = append(again, conntest.Frame(m.Body)...)
			m.Free()
		}
		if !bytes.HasPrefix(b, again) {
			t.Fatal("the received messages do not match the input")
		}
	})
}

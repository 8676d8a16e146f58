package mlnet

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testTransport(t *testing.T) *Transport {
	at := netip.MustParseAddrPort("127.0.0.1:0")
	tr, err := Listen(at, Config{Security: keyed(t), Advertise: at, Log: slog.New(slog.DiscardHandler), OnReject: func(net.Addr, error) {}})
	must(t, err)
	tr.Start()
	t.Cleanup(func() { _ = tr.Shutdown() })
	return tr
}

func TestTransportPackets(t *testing.T) {
	t.Parallel()
	a, b := testTransport(t), testTransport(t)
	for _, size := range []int{1, 1400, wire.MaxPacket - 1} {
		_, _ = a.WriteTo(bytes.Repeat([]byte{wire.KindUser}, wire.MaxPacket+1), b.Advertise.String()) // rejected
		want := bytes.Repeat([]byte{byte(size)}, size)
		if _, err := a.WriteTo(want, b.Advertise.String()); err != nil {
			t.Fatal(err)
		}
		p := <-b.PacketCh()
		if !bytes.Equal(p.Buf, want) || p.From.String() != a.Advertise.String() || p.Timestamp.IsZero() {
			t.Errorf("sent %d bytes, got %d from %v; want the same bytes, the sender's address and a timestamp", size, len(p.Buf), p.From)
		}
		if cap(p.Buf) > 2*size+64 {
			t.Errorf("a packet of %d bytes has a buffer of %d, want at most twice the size plus 64", size, cap(p.Buf))
		}
	}
	if _, err := a.WriteTo([]byte("x"), "nowhere"); err == nil {
		t.Error("WriteTo accepted an invalid address")
	}
}

func TestTransportStreams(t *testing.T) {
	t.Parallel()
	a, b := testTransport(t), testTransport(t)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ticket, end := a.NewTicket(ctx, nil)
	defer end()
	out, err := a.DialAddressTimeout(memberlist.Address{Addr: b.Advertise.String(), Name: ticket.Name}, testwait.Limit)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := out.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	in := <-b.StreamCh() // delivered only after the peer has written
	if _, err := io.ReadFull(in, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	cancel() // cancelling the ticket's context closes its connection
	if _, err := in.Read(make([]byte, 1)); err == nil {
		t.Error("the connection outlived its ticket")
	}

	if out, err = a.DialTimeout(b.Advertise.String(), testwait.Limit); err != nil {
		t.Fatal(err)
	}
	if _, err := out.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	in = <-b.StreamCh()
	if _, err := io.ReadFull(in, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	_ = b.Shutdown() // closes the connection for both sides
	if _, err := in.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read after Shutdown: got %v, want net.ErrClosed", err)
	}
	if err := b.Shutdown(); err != nil {
		t.Errorf("second Shutdown: %v", err)
	}
	_ = a.Shutdown()
	if _, err := a.DialTimeout(b.Advertise.String(), testwait.Limit); err == nil {
		t.Error("a dial succeeded after Shutdown")
	}
	if _, err := out.Read(make([]byte, 1)); err == nil {
		t.Error("a dialled stream outlived Shutdown")
	}
}

// Cancelling a ticket's context stops its wait for memory that other streams hold.
func TestCancellationStopsWaitForMemory(t *testing.T) {
	a, b := testTransport(t), testTransport(t)
	a.Memory.Acquire(t.Context(), nil, maxMemory)
	ctx, cancel := context.WithCancel(t.Context())
	ticket, end := a.NewTicket(ctx, nil)
	defer end()
	out, err := a.DialAddressTimeout(memberlist.Address{Addr: b.Advertise.String(), Name: ticket.Name}, testwait.Limit)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := out.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	answer := append([]byte{wire.KindUser, 0x81, 0xaa}, "UserMsgLen\xce\x00\x10\x00\x00"...) // a mebibyte
	if _, err := (<-b.StreamCh()).Write(answer); err != nil {
		t.Fatal(err)
	}
	ticket.stream.in = bufio.NewReader(ticket.stream.Conn)
	_, err = ticket.stream.in.Peek(len(answer))
	must(t, err)
	began := time.Now()
	time.AfterFunc(time.Millisecond, cancel)
	if err := ticket.stream.checkHeader(); err != errMemory || time.Since(began) >= memoryWait {
		t.Errorf("after %v: got %v, want errMemory before memoryWait", time.Since(began), err)
	}
}

// memberlist does not close a stream when it fails to write the label.
func TestFailedWriteReleasesStream(t *testing.T) {
	a, b := testTransport(t), testTransport(t)
	conn, err := a.DialTimeout(b.Advertise.String(), testwait.Limit)
	must(t, err)
	must(t, b.Shutdown())
	testwait.For(t, "a write fails", func() bool { _, err := conn.Write([]byte("x")); return err != nil })
	if conn.(*stream).ctx.Err() == nil {
		t.Error("the stream is still open")
	}
}

func TestEchoesAreDropped(t *testing.T) {
	e, now := &testTransport(t).echoes, time.Now()
	alive, user := []byte{wire.KindAlive, 1}, []byte{wire.KindUser, 1}
	for range 2 {
		if e.strip(alive, now) == nil {
			t.Error("dropped a message that memberlist has not accepted")
		}
	}
	e.note(alive, now)
	e.note(user, now)
	if e.strip(alive, now) != nil || e.strip(user, now) == nil || e.strip(alive, now.Add(echoSeconds*time.Second)) == nil {
		t.Error("want only recent gossip about members dropped")
	}
}

func TestLateNodeSkipsMostProbes(t *testing.T) {
	tr, sent := testTransport(t), 0
	tr.Late.Store(true)
	for range 1000 {
		if tr.skipsProbe([]byte{wire.KindAck}) {
			t.Fatal("skipped an ack")
		}
		if !tr.skipsProbe([]byte{wire.KindPing}) {
			sent++
		}
	}
	if sent == 0 || sent > 250 {
		t.Errorf("sent %d of 1000 probes, want 1 to 250", sent)
	}
}

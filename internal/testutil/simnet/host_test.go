package simnet

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var elsewhere = netip.MustParseAddr("10.0.0.3")

func listenAt(t *testing.T, p *Process, address string) net.Listener {
	t.Helper()
	l, err := p.Listen(address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// wantDial dials with a five-second timeout, so an unresponsive address yields context.DeadlineExceeded.
func wantDial(t *testing.T, p *Process, address string, want error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	c, err := p.DialContext(ctx, address)
	if !errors.Is(err, want) {
		t.Fatalf("dial %s: got %v, want %v", address, err, want)
	}
	if err == nil {
		c.Close()
	}
}

// datagram sends one datagram between wildcard sockets, and returns its source, or zero if it is lost.
func datagram(t *testing.T, from, to *Process, port uint16) (source netip.Addr) {
	t.Helper()
	wildcard := netip.AddrPortFrom(netip.IPv4Unspecified(), port)
	out, err := from.ListenPacket(wildcard)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	in, err := to.ListenPacket(wildcard)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer time.AfterFunc(time.Second, func() { in.Close() }).Stop()
	if _, err := out.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(to.Addr(), port)); err != nil {
		t.Fatal(err)
	}
	_, at, _ := in.ReadFromUDPAddrPort(make([]byte, 1))
	return at.Addr()
}

func TestFirewall(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		listenAt(t, w.a, "10.0.0.1:81")
		listenAt(t, w.b, "10.0.0.2:81")
		end := w.n.Firewall(right, func(port uint16, udp bool) bool { return port == 80 && !udp })
		wantDial(t, w.a, "10.0.0.2:80", nil)
		wantDial(t, w.a, "10.0.0.2:81", context.DeadlineExceeded)
		wantDial(t, w.b, "10.0.0.2:81", nil)
		wantDial(t, w.b, "10.0.0.1:81", nil)
		if datagram(t, w.a, w.b, 80).IsValid() || !datagram(t, w.b, w.a, 80).IsValid() {
			t.Fatal("datagrams must pass outwards only")
		}

		endAll := w.n.Firewall(right, nil)
		wantDial(t, w.a, "10.0.0.2:80", context.DeadlineExceeded)
		write(t, w.x, "standing")
		read(t, w.y, "standing")

		end()
		endAll()
		wantDial(t, w.a, "10.0.0.2:81", nil)
	})
}

func TestMove(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		listenAt(t, w.b, "0.0.0.0:81")
		listenAt(t, w.b, "0.0.0.0:82")
		w.n.Firewall(right, func(port uint16, _ bool) bool { return port != 82 })
		w.b.Move(elsewhere)
		moved := time.Now()
		wantDial(t, w.a, "10.0.0.2:81", context.DeadlineExceeded)
		wantDial(t, w.a, "10.0.0.3:81", nil)
		wantDial(t, w.a, "10.0.0.3:80", syscall.ECONNREFUSED) // bound to the old address
		wantDial(t, w.a, "10.0.0.3:82", context.DeadlineExceeded)
		if source := datagram(t, w.b, w.a, 81); source != elsewhere {
			t.Fatalf("a datagram came from %v, want %v", source, elsewhere)
		}
		if !datagram(t, w.a, w.b, 81).IsValid() {
			t.Fatal("no datagram arrives at the new address")
		}

		write(t, w.x, "lost")
		write(t, w.y, "lost")
		readError(t, w.x, syscall.ETIMEDOUT)
		readError(t, w.y, syscall.ETIMEDOUT)
		if took := time.Since(moved); took != partitionTimeout {
			t.Fatalf("the stream ended after %v, want partitionTimeout", took)
		}
	})
}

func TestOldAddressIsTaken(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.b.Move(elsewhere)
		write(t, w.x, "late")
		time.Sleep(time.Second)
		w.b.Move(right)
		read(t, w.y, "late")

		w.b.Move(elsewhere)
		listenAt(t, w.n.Start(right), "10.0.0.2:80")
		readError(t, w.x, syscall.ECONNRESET)
		wantDial(t, w.a, "10.0.0.2:80", nil)
	})
}

func TestIsClosed(t *testing.T) {
	inFixture(t, func(t *testing.T, w *fixture) {
		w.x.Close()
		time.Sleep(time.Second)
		synctest.Wait()
		if !w.x.(*stream).IsClosed() || w.y.(*stream).IsClosed() {
			t.Fatal("IsClosed must be true only at the end that was closed")
		}
	})
}

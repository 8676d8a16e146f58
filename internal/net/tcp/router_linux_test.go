//go:build !386

package tcp

import (
	"context"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/net/underlay"
)

// otherPort is a Router whose connections use a listener with default socket options.
type otherPort struct{ net.Listener }

func (o otherPort) Dial(ctx context.Context, _, _, _ string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", o.Addr().String())
	return &underlay.Spliced{Conn: conn, OnwardRoundTrip: time.Second}, err
}

func (o otherPort) Share(ln net.Listener) net.Listener {
	_ = ln.Close()
	return o.Listener
}

func TestConnectionsOfARouterGetTheOptions(t *testing.T) {
	var plain net.ListenConfig
	plain.SetMultipathTCP(false)
	gossip, err := plain.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	o := Options{Router: otherPort{gossip}, KeepAlive: KeepAlive, UserTimeout: 40 * time.Second}
	ln, err := o.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	dialed, err := o.Dial(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer dialed.Close()
	accepted, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	for conn, userTimeout := range map[net.Conn]int{dialed: 0, accepted: 40_000} {
		raw, _ := socketOf(conn).SyscallConn()
		for option, want := range map[int]int{tcpNotSentLowat: unsentLimit, tcpUserTimeout: userTimeout, syscall.TCP_KEEPCNT: KeepAlive.Count} {
			_ = raw.Control(func(fd uintptr) {
				if got, err := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, option); got != want {
					t.Errorf("option %d is %d (%v), want %d", option, got, err, want)
				}
			})
		}
	}
	if p, _ := Progress(dialed); !p.Spliced || p.RoundTrip < time.Second {
		t.Errorf("got %+v, want a spliced connection with the onward round trip", p)
	}
}

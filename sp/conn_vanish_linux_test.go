//go:build linux && !386

package sp

import (
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/net/tcp"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// blackHole makes the kernel drop all further packets that arrive for conn.
func blackHole(t *testing.T, conn net.Conn) {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	none := syscall.SockFilter{Code: syscall.BPF_RET | syscall.BPF_K} // accepts zero bytes
	program := syscall.SockFprog{Len: 1, Filter: &none}
	var errno syscall.Errno
	err = raw.Control(func(fd uintptr) {
		_, _, errno = syscall.Syscall6(syscall.SYS_SETSOCKOPT, fd, syscall.SOL_SOCKET, syscall.SO_ATTACH_FILTER,
			uintptr(unsafe.Pointer(&program)), unsafe.Sizeof(program), 0)
	})
	if err != nil || errno != 0 {
		t.Skip("no socket filters here:", err, errno)
	}
}

func socketOption(t *testing.T, conn net.Conn, option int) int {
	t.Helper()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	v := -1
	if err := raw.Control(func(fd uintptr) { v, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, option) }); err != nil {
		t.Fatal(err)
	}
	return v
}

// tcpPair returns both ends of a connection with the socket options of set.
func tcpPair(t *testing.T, set *settings) (dialed, accepted net.Conn) {
	t.Helper()
	ln, err := set.socketOptions(address{}).Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if dialed, err = set.socketOptions(address{}).Dial(t.Context(), ln.Addr().String()); err == nil {
		accepted, err = ln.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = dialed.Close(), accepted.Close() })
	return dialed, accepted
}

func TestSocketOptions(t *testing.T) {
	const userTimeout, notSentLowat = 18, 25
	set := quietSettings(wire.Push)
	dialed, accepted := tcpPair(t, set)
	for _, c := range []struct {
		conn         net.Conn
		option, want int
	}{
		{dialed, userTimeout, 0}, {accepted, userTimeout, 30000},
		{dialed, notSentLowat, 512 << 10}, {accepted, notSentLowat, 512 << 10},
		{dialed, syscall.TCP_KEEPIDLE, 15}, {accepted, syscall.TCP_KEEPIDLE, 15},
		{dialed, syscall.TCP_KEEPINTVL, 5}, {accepted, syscall.TCP_KEEPCNT, 3},
	} {
		if v := socketOption(t, c.conn, c.option); v != c.want {
			t.Errorf("option %d is %d, want %d", c.option, v, c.want)
		}
	}
	set.StallTimeout = time.Minute
	if d := set.socketOptions(address{}).UserTimeout; d != 3*time.Minute {
		t.Errorf("UserTimeout with a StallTimeout of 1m = %v, want 3m", d)
	}
	if set.backPressure = true; set.socketOptions(address{}).UserTimeout != 0 {
		t.Error("UserTimeout is set although backpressure is allowed")
	}
}

func TestWatchDistinguishesBackpressureFromBlackHole(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	const limit = time.Second
	set := quietSettings(wire.Push)
	for _, c := range []struct {
		name     string
		prepare  func(dialed, accepted net.Conn)
		vanished bool
	}{
		{"idle", func(_, _ net.Conn) {}, false},
		{"does not read", func(dialed, _ net.Conn) { conntest.Fill(t, dialed) }, false},
		{"vanished with data in flight", func(dialed, accepted net.Conn) {
			blackHole(t, accepted)
			_, _ = dialed.Write([]byte("hello"))
		}, true},
		{"does not read, and vanished", func(dialed, accepted net.Conn) {
			conntest.Fill(t, dialed)
			blackHole(t, accepted)
		}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name == "does not read, and vanished" {
				testwait.LongOnly(t) // the kernel's window probes back off
			}
			t.Parallel()
			dialed, accepted := tcpPair(t, set)
			c.prepare(dialed, accepted)
			vanished := make(chan struct{})
			stop := tcp.Watch(dialed, limit, func() { close(vanished) })
			defer stop()
			wait := 3 * limit
			if c.vanished {
				wait = waitLimit
			}
			select {
			case <-vanished:
				if !c.vanished {
					t.Error("a live peer was reported as vanished")
				}
			case <-time.After(wait):
				if c.vanished {
					t.Error("the vanished peer was not detected")
				}
			}
		})
	}
}

func TestDialedPipeDetectsVanishedHost(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		_ = wire.ReadHeader(c, wire.Pull)
		_ = wire.WriteHeader(c, wire.Pull)
		accepted <- c
	}()
	set := quietSettings(wire.Push)
	set.vanishTime = time.Second
	p, err := set.connect(t.Context(), address{rest: ln.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	c := <-accepted
	defer c.Close()
	blackHole(t, c)
	m := mangos.NewMessage(5)
	m.Body = append(m.Body, "hello"...)
	if err := (mangosPipe{p}).Send(m); err != nil {
		t.Fatal(err)
	}
	if _, err := (mangosPipe{p}).Recv(); !errors.Is(err, tcp.ErrVanished) {
		t.Errorf("Recv = %v, want ErrVanished", err)
	}
	_ = p.Close()
	if !strings.Contains(p.closeCause().Error(), "stopped acknowledging") {
		t.Errorf("closeCause = %v, want \"stopped acknowledging\"", p.closeCause())
	}
}

// An accepted connection that allows backpressure also detects a vanished host.
func TestAcceptedPipeDetectsVanishedHost(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	set := quietSettings(wire.Push)
	set.vanishTime, set.backPressure = 300*time.Millisecond, true
	dialed, accepted := tcpPair(t, set)
	l := testListener(nil, 1, 1)
	l.set = set
	_ = wire.WriteHeader(dialed, wire.Pull)
	p, err := l.handshake(accepted)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	blackHole(t, dialed)
	if err := (mangosPipe{p}).Send(mangos.NewMessage(0)); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the connection ends", p.hasEnded)
	if !errors.Is(p.closeCause(), tcp.ErrVanished) {
		t.Errorf("closeCause = %v, want ErrVanished", p.closeCause())
	}
}

func TestKeepAliveOff(t *testing.T) {
	o := options{sock: newForeignSocket(wire.Pair)}
	_ = o.SetOption(mangos.OptionKeepAlive, false)
	set, _ := o.settings()
	dialed, accepted := tcpPair(t, set)
	for _, conn := range []net.Conn{dialed, accepted} {
		_ = stream.RawConn(conn).Control(func(fd uintptr) {
			if on, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_KEEPALIVE); on != 0 || err != nil {
				t.Errorf("SO_KEEPALIVE = %d, %v, want 0", on, err)
			}
		})
	}
}

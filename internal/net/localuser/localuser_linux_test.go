package localuser

import (
	"errors"
	"net"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/otheruser"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Skipf("cannot listen on %s: %v", addr, err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln
}

func dial(t *testing.T, ln net.Listener) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func isOther(err error) bool {
	other, ok := errors.AsType[*OtherError](err)
	return ok && other.UID == otheruser.UID
}

func TestGuardAcceptsOnlyItsOwnUser(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "127.0.0.2:0", "[::1]:0"} {
		t.Run(addr, func(t *testing.T) {
			rejections := make(chan error, 2)
			ln := Guard(listen(t, addr), func(_ net.Addr, err error) { rejections <- err })
			otheruser.Do(t, func() {
				dial(t, ln)
				// The kernel attributes a closed socket to root, although what it has sent can still be read.
				closed := dial(t, ln)
				_, _ = closed.Write([]byte("a message"))
				_ = closed.Close()
			})
			own := dial(t, ln)
			conn, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if conn.RemoteAddr().String() != own.LocalAddr().String() {
				t.Errorf("accepted %v, want %v", conn.RemoteAddr(), own.LocalAddr())
			}
			if err := testwait.Receive(t, "the rejection", rejections); !isOther(err) || len(rejections) > 0 {
				t.Errorf("got the rejection %v and %d more, want one of the other user", err, len(rejections))
			}
		})
	}
}

func TestCheckListener(t *testing.T) {
	own := listen(t, "127.0.0.1:0")
	if err := CheckListener(addrOf(own.Addr())); err != nil {
		t.Errorf("own listener: %v", err)
	}
	// A listener must not vouch for a connection from its port that no longer exists.
	if _, err := owner(addrOf(own.Addr()), addrOf(listen(t, "127.0.0.1:0").Addr())); err != ErrClosed {
		t.Errorf("missing connection: got %v, want ErrClosed", err)
	}
	closed := listen(t, "127.0.0.77:0")
	_ = closed.Close()
	if err := CheckListener(addrOf(closed.Addr())); err != ErrClosed {
		t.Errorf("closed listener: got %v, want ErrClosed", err)
	}
	var other net.Listener
	otheruser.Do(t, func() { other = listen(t, "127.0.0.1:0") })
	if err := CheckListener(addrOf(other.Addr())); !isOther(err) {
		t.Errorf("another user's listener: got %v", err)
	}
}

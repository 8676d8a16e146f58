package localuser

import (
	"errors"
	"net"
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/otheruser"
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
			ln := Guard(listen(t, addr), os.Geteuid(), func(_ net.Addr, err error) bool { rejections <- err; return false })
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
				t.Fatalf("accepted %v, want %v", conn.RemoteAddr(), own.LocalAddr())
			}
			if open, closed := <-rejections, <-rejections; !isOther(open) || closed != ErrClosed {
				t.Errorf("got the rejections %v and %v, want the other user and ErrClosed", open, closed)
			}
		})
	}
}

// Root may serve a name for another user's agent.
func TestGuardAcceptsTheGivenUser(t *testing.T) {
	inner := listen(t, "127.0.0.1:0")
	ln := Guard(inner, otheruser.UID, func(net.Addr, error) bool { _ = inner.Close(); return false })
	otheruser.Do(t, func() { dial(t, ln) })
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal("the user was rejected")
	}
	_ = conn.Close()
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

// Package localuser keeps other users of this machine away from TCP ports that have no authentication of their own. It
// asks the kernel who owns the socket at the other end, so the peer can be any program.
package localuser

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
)

// OtherError reports that a socket belongs to another user.
type OtherError struct {
	Addr netip.AddrPort
	UID  int
}

func (e *OtherError) Error() string {
	return fmt.Sprintf("%v belongs to another user (uid %d), and nodes of different users connect only with identities, or with --insecure (Config.Insecure) on each", e.Addr, e.UID)
}

// ErrClosed means that a socket has no owner, because no process has it open. A caller must therefore not hang up
// before it has been accepted.
var ErrClosed = fmt.Errorf("no process has the socket open: %w", io.EOF)

// OfListener returns the user who listens at addr, which is an address of this machine.
func OfListener(addr netip.AddrPort) (uid int, err error) {
	return owner(addr, netip.AddrPortFrom(addr.Addr(), 0))
}

// CheckListener returns nil if this process's user listens at addr.
func CheckListener(addr netip.AddrPort) error {
	uid, err := OfListener(addr)
	if err == nil && uid != os.Geteuid() {
		return &OtherError{Addr: addr, UID: uid}
	}
	return err
}

// Guard wraps a TCP listener on loopback, so that it accepts the user uid and root. For every other caller, it calls
// judge, which must not block, and closes the connection unless judge admits it.
func Guard(ln net.Listener, uid int, judge Judge) net.Listener {
	return guardedListener{ln, uid, judge}
}

// Judge decides on a caller that failed the check with err, and reports a rejection.
type Judge func(peer net.Addr, err error) (admit bool)

type guardedListener struct {
	net.Listener
	uid   int
	judge Judge
}

func (l guardedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		err = l.checkCaller(conn)
		if err == nil || l.judge(conn.RemoteAddr(), err) {
			return conn, nil
		}
		_ = conn.Close()
	}
}

func (l guardedListener) checkCaller(conn net.Conn) error {
	caller := addrOf(conn.RemoteAddr())
	uid, err := owner(caller, addrOf(conn.LocalAddr()))
	if err == nil && uid != l.uid && uid != 0 {
		return &OtherError{Addr: caller, UID: uid}
	}
	return err
}

func addrOf(addr net.Addr) netip.AddrPort {
	tcp := addr.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(tcp.Addr().Unmap(), tcp.Port())
}

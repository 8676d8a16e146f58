// Package localuser keeps other users of this machine away from TCP ports that have no authentication of their own. It
// asks the kernel who owns the socket at the other end, so the peer can be any program.
package localuser

import (
	"errors"
	"fmt"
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

// ErrClosed means that a socket has no owner, because no process has it open.
var ErrClosed = errors.New("no process has the socket open")

// CheckListener returns nil if this process's user listens at addr, which is an address of this machine.
func CheckListener(addr netip.AddrPort) error {
	uid, err := owner(addr, netip.AddrPortFrom(addr.Addr(), 0))
	if err == nil && uid != os.Geteuid() {
		return &OtherError{Addr: addr, UID: uid}
	}
	return err
}

// checkCaller returns nil if this process's user or root has dialed conn.
func checkCaller(conn net.Conn) error {
	caller := addrOf(conn.RemoteAddr())
	uid, err := owner(caller, addrOf(conn.LocalAddr()))
	if err == nil && uid != os.Geteuid() && uid != 0 {
		return &OtherError{Addr: caller, UID: uid}
	}
	return err
}

func addrOf(addr net.Addr) netip.AddrPort {
	tcp := addr.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(tcp.Addr().Unmap(), tcp.Port())
}

// Guard wraps a TCP listener on loopback, so that it accepts only this process's user and root. It calls rejected, which
// must not block, for every other caller that is still connected.
func Guard(ln net.Listener, rejected func(peer net.Addr, err error)) net.Listener {
	return guardedListener{ln, rejected}
}

type guardedListener struct {
	net.Listener
	rejected func(net.Addr, error)
}

func (l guardedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		err = checkCaller(conn)
		if err == nil {
			return conn, nil
		}
		if err != ErrClosed { // health checks hang up immediately
			l.rejected(conn.RemoteAddr(), err)
		}
		_ = conn.Close()
	}
}

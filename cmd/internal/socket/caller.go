package socket

import (
	"log/slog"
	"net"
	"os"
	"syscall"
)

// OwnUserOnly returns a listener that accepts only this process's user and root, and logs all
// others. The socket's mode has the same effect, but can be changed.
func OwnUserOnly(l net.Listener, log *slog.Logger) net.Listener { return ownListener{l, log} }

type ownListener struct {
	net.Listener
	log *slog.Logger
}

func (l ownListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		user, err := caller(conn)
		if err == nil && (user == 0 || user == os.Geteuid()) {
			return conn, nil
		}
		l.log.Warn("rejected another user at the control socket", "uid", user, "err", err)
		_ = conn.Close()
	}
}

// caller returns the user ID of the peer.
func caller(conn net.Conn) (user int, err error) {
	raw, err := conn.(syscall.Conn).SyscallConn()
	if err != nil {
		return -1, err
	}
	user = -1
	if failed := raw.Control(func(fd uintptr) { user, err = callerID(fd) }); failed != nil {
		return -1, failed
	}
	return user, err
}

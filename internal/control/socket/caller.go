package socket

import (
	"log/slog"
	"net"
	"os"
	"syscall"
)

// Guard wraps l, a listener of s, so that it accepts only this process's user, root and the members of the socket's
// group. Other callers are logged and rejected. This duplicates the socket's file mode, in case someone changes that
// mode.
func (s *Socket) Guard(l net.Listener, log *slog.Logger) net.Listener {
	return guardedListener{l, s.home.group, log}
}

type guardedListener struct {
	net.Listener
	group *Group
	log   *slog.Logger
}

func (l guardedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		user, err := caller(conn)
		if err == nil && (isOwner(user) || l.group != nil && l.group.hasAccess(l.Addr().String())) {
			return conn, nil
		}
		l.log.Warn("rejected another user at the control socket", "uid", user, "err", err)
		_ = conn.Close()
	}
}

func IsOwner(conn net.Conn) bool {
	user, err := caller(conn)
	return err == nil && isOwner(user)
}

func isOwner(user int) bool { return user == 0 || user == os.Geteuid() }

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

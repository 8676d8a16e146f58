package server

import (
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/openfiles"
	"github.com/parley-mesh/parley/internal/net/sockerr"
)

const (
	maxSurplus     = 8           // surplus connections that are open at one time; further ones wait in the kernel
	surplusTimeout = time.Second // for a surplus connection to send its request
)

// localListener keeps the clients of the control socket from taking the file descriptors that the node needs for its
// peers and its files. Beyond their share, it returns each connection as a *surplusConn.
type localListener struct {
	net.Listener
	log     *ratelog.Log
	closing <-chan struct{}
	surplus chan struct{} // a semaphore
	high    []net.Conn    // admitted with a descriptor in the last quarter; some may be closed by now
}

func (l *localListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	limit, isLimited := openfiles.Limit()
	if sockerr.NoFiles(err) { // package http retries
		l.log.Error("cannot accept local clients, because the agent is out of file descriptors; "+sockerr.RaiseFiles, "limit", limit, "err", err)
	}
	if err != nil || !isLimited || l.admit(conn, limit) {
		return conn, err
	}
	l.log.Warn("rejecting calls of local clients, because the agent is nearly out of file descriptors; "+sockerr.RaiseFiles, "limit", limit)
	select {
	case l.surplus <- struct{}{}:
	case <-l.closing:
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	c := &surplusConn{UnixConn: conn.(*net.UnixConn), limit: limit, release: sync.OnceFunc(func() { <-l.surplus })}
	c.expiry = time.AfterFunc(surplusTimeout, func() { _ = c.Close() })
	return c, nil
}

// admit reports whether conn is within the share of local clients. The kernel assigns the lowest free descriptor, so a
// high one means that all lower ones are in use. Clients get a sixteenth of the limit from the last quarter, so that
// they still work when peers use the rest, and they get nothing from the last thirty-second.
func (l *localListener) admit(conn net.Conn, limit int) bool {
	descriptor, _ := openfiles.Descriptor(conn)
	if descriptor < limit-limit/4 {
		return true
	}
	l.high = slices.DeleteFunc(l.high, func(c net.Conn) bool {
		_, isOpen := openfiles.Descriptor(c)
		return !isOpen
	})
	if len(l.high) >= limit/16 || descriptor >= limit-limit/32 {
		return false
	}
	l.high = append(l.high, conn)
	return true
}

// surplusConn is a connection beyond the share of local clients. It serves one short request, so that commands such as
// members and doctor still work, and so that other callers learn why they are rejected.
type surplusConn struct {
	*net.UnixConn
	limit   int // of the process's open files
	release func()
	expiry  *time.Timer
}

func (c *surplusConn) Close() error {
	defer c.release()
	return c.UnixConn.Close()
}

// checkSurplus rejects a call on a surplus connection if it could keep the descriptor for long.
func (c *apiCall) checkSurplus() error {
	mayLast := c.route.stream || c.route.isMessage() || c.to.Wait || strings.HasPrefix(c.route.local, api.PathJobs)
	if c.surplus == nil || !mayLast {
		return nil
	}
	return reject(api.CodeBusy, "the agent is close to its limit of %d open files, and keeps the rest for its peers and its outbox; "+
		"make fewer concurrent calls, or for the agent, %s", c.surplus.limit, sockerr.RaiseFiles)
}

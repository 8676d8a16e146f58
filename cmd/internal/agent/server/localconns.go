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
	maxSurplus     = 8           // limit on open surplus connections; further ones wait in the kernel's backlog
	surplusTimeout = time.Second // for a surplus connection to send its request
)

// localListener prevents clients of the control socket from using up the file descriptors that the node needs for its
// peers and files. Once clients exceed their share, Accept returns a *surplusConn.
type localListener struct {
	net.Listener
	log     *ratelog.Log
	closing <-chan struct{}
	surplus chan struct{} // a semaphore
	high    []net.Conn    // admitted connections in the top quarter of the descriptor range; some may be closed
}

func (l *localListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	limit, isLimited := openfiles.Limit()
	if sockerr.NoFiles(err) { // only log: package http retries Accept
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

// admit reports whether conn is within the share of file descriptors for local clients. It judges by the descriptor's
// number, because the kernel assigns the lowest free one. Descriptors in the lower three quarters are always admitted.
// In the top quarter, clients may hold 1/16 of the limit, so that they still work when peers use the rest. They never
// get the top 1/32.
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
	limit   int // the process's open file limit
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

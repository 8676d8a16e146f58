package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/net/oswatch"
)

type Server struct {
	*base
	socket *socket.Socket
	once   sync.Once
}

// Serve starts serving a on s. The Server owns s, and restores its files if they are removed.
func Serve(s *socket.Socket, a Backend, log *slog.Logger) *Server {
	return serveSocket(s, a, log, defaultLimits())
}

func serveSocket(s *socket.Socket, a Backend, log *slog.Logger, lim limits) *Server {
	srv := &Server{socket: s}
	srv.base = newBase(srv, a, log, lim, maxLocalHeader)
	srv.http.ConnContext = withCaller
	if dir := s.ClosedDir(); dir != "" {
		log.Warn("members of --socket-group cannot enter a parent directory of the control socket; change its mode, or choose another --socket", "directory", dir)
	}
	srv.acceptLocal(s.Listener())
	srv.serving.Go(srv.keepSocket)
	return srv
}

func (s *Server) acceptLocal(l net.Listener) {
	s.accept(&localListener{
		Listener: s.socket.Guard(l, s.log), log: ratelog.NewLimited(s.log, 1, time.Minute),
		closing: s.closing, surplus: make(chan struct{}, maxSurplus),
	})
}

// callerKey is the key of a connection's localCaller in its context. Package net/http gives a handler no other
// access to the state of its connection, and Unix sockets have no distinct remote addresses to look it up by. Only
// ServeHTTP reads the value.
type callerKey struct{}

type localCaller struct {
	rights  rights.Rights
	surplus *surplusConn
}

// withCaller adds the localCaller of conn to ctx. socket.Socket.Guard has already admitted conn.
func withCaller(ctx context.Context, conn net.Conn) context.Context {
	caller := localCaller{rights: rights.Program}
	if socket.IsOwner(conn) {
		caller.rights = rights.Owner
	}
	caller.surplus, _ = conn.(*surplusConn)
	return context.WithValue(ctx, callerKey{}, caller)
}

// keepSocket recreates the socket whenever it is removed, for example by a logout or a cleaner of /tmp. It runs until
// Close.
func (s *Server) keepSocket() {
	failing := false
	for s.sleep(s.limits.restore, nil) { // give a process that is removing the directory tree time to finish
		// Start watching before checking. The watch is recreated each time, because the directory may have been
		// replaced.
		watch := oswatch.Directory(filepath.Dir(s.socket.Path))
		l, err := s.socket.Restore()
		if l != nil {
			s.log.Warn("recreated the control socket, which had been removed", "socket", l.Addr().String())
			s.acceptLocal(l)
		}
		if err != nil && !failing {
			s.log.Error("the control socket or its token file is missing and cannot be restored; retrying", "socket", s.socket.Path, "err", err)
		}
		failing = err != nil
		if watch.IsLive() && !failing && s.socket.Current() == s.socket.Path {
			s.sleep(watchedIntervalFactor*s.limits.restore, watch.Changes())
		}
		watch.Close()
	}
}

// watchedIntervalFactor lengthens the check interval while the socket is being watched. The checks catch changes that
// a watch misses, such as a mount.
const watchedIntervalFactor = 60

func (s *Server) sleep(d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-s.closing:
		return false
	}
	return true
}

// ServeHTTP answers one request of a caller that the listener has authenticated.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	caller, _ := r.Context().Value(callerKey{}).(localCaller)
	c := &apiCall{base: s.base, surplus: caller.surplus, w: w, r: r}
	c.rights = caller.rights
	if c.surplus != nil {
		c.surplus.expiry.Stop()
		w.Header().Set("Connection", "close")
		defer c.surplus.Close() // close explicitly, because package http would first wait for the unread body
	}
	var err error
	if c.findRoute(); c.route.handle != nil {
		err = c.run()
	} else {
		err = usage("the agent has no %.20s %.80s and may run a different version; compare \"parley version\" with \"parley info\"", r.Method, r.URL.Path)
	}
	if err != nil {
		wording := api.CommandLine
		if language := r.Header.Get(api.HeaderLanguage); language != "" {
			wording = sessionWording(language)
		}
		f := c.fault(err, c.route.isMessage(), wording)
		_ = c.respond(httpStatus(err, f), f.WithOutput())
	}
}

// Close gives calls in progress half a second to finish, closes the streams and removes the socket.
func (s *Server) Close() error {
	s.once.Do(func() { close(s.closing) })
	defer time.AfterFunc(s.limits.drain, s.stop).Stop()
	ctx, cancel := context.WithTimeout(context.Background(), s.limits.drain+s.limits.closeGrace)
	defer cancel()
	err := s.http.Shutdown(ctx)
	if err != nil {
		err = s.http.Close()
	}
	s.sessions.Wait() // bounded by the same drain timeout
	s.stop()
	s.serving.Wait()
	return errors.Join(err, s.socket.Close())
}

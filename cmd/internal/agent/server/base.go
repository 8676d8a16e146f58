package server

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
)

// base holds the state common to the servers of the control socket, the gateway and the monitor.
type base struct {
	agent   Backend
	log     *slog.Logger
	limits  limits
	stats   counters
	http    *http.Server
	ctx     context.Context    // parent of every call
	stop    context.CancelFunc // cancels the calls in progress
	closing chan struct{}      // closed when Close begins
	serving sync.WaitGroup

	sessions    sync.WaitGroup // sessions on the control socket
	localBodies *bodyQueue     // memory for request bodies on the control socket
	unread      budget         // memory for responses being written to the control socket
	resultSlots chan struct{}  // semaphore; see respondThrottled
	abandoned   budget         // limits keyed messages whose callers have disconnected
	waits       budget         // limits calls that wait for a job
}

func newBase(h http.Handler, a Backend, log *slog.Logger, lim limits, headerBytes int) *base {
	ctx, cancel := context.WithCancel(context.Background())
	server := &http.Server{
		Handler:                      h,
		DisableGeneralOptionsHandler: true,
		ReadHeaderTimeout:            lim.header, // streams are unbounded, so each call sets its other deadlines
		IdleTimeout:                  lim.idle,
		MaxHeaderBytes:               headerBytes,
		BaseContext:                  func(net.Listener) context.Context { return ctx },
		ErrorLog:                     slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	return &base{
		agent: a, log: log, limits: lim, http: server, ctx: ctx, stop: cancel, closing: make(chan struct{}),
		localBodies: newBodyQueue(lim.bodies), unread: budget{left: lim.unread}, resultSlots: make(chan struct{}, maxResultWrites),
		abandoned: budget{left: lim.abandoned}, waits: budget{left: lim.waits},
	}
}

func (b *base) accept(l net.Listener) {
	b.serving.Go(func() {
		if err := b.http.Serve(l); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			b.log.Error("the API no longer accepts connections", "addr", l.Addr().String(), "err", err)
		}
	})
}

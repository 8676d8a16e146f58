package sp

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// client holds the single connection of a RequestConn or PushConn.
type client struct {
	url   string
	cfg   Config
	stats *counters
	log   *ratelog.Log
	pipe  *pipe

	done chan struct{}
	gone atomic.Bool // set just before done is closed
	wg   sync.WaitGroup
}

func dial(ctx context.Context, url string, info wire.Protocol, maxHeader int, cfg Config) (*client, error) {
	cfg, err := cfg.normalized()
	if err != nil {
		return nil, err
	}
	addr, err := parseURL(url, false, cfg.TLS)
	if cfg.wired().Service != "" {
		addr, err = parseOffered(url, cfg.TLS)
	}
	if err != nil {
		return nil, &wiring.SocketError{Op: "dial", Err: err}
	}
	c := &client{url: url, cfg: cfg, stats: new(counters), log: ratelog.New(cfg.Logger.With("addr", url)), done: make(chan struct{})}
	register()
	c.pipe, err = newSettings(cfg, info, cfg.MaxMessage+maxHeader, c.stats, c.log).connect(ctx, addr)
	if err != nil {
		return nil, callError("dial", url, err)
	}
	c.pipe.onClose = c.markEnded
	return c, nil
}

func clientOf(l *link) *client {
	return &client{
		url: l.name(), cfg: l.s.cfg, stats: &l.s.stats, log: l.s.log, pipe: l.pipe, done: make(chan struct{}),
	}
}

func (c *client) markEnded() {
	c.gone.Store(true)
	close(c.done)
}

func (c *counters) checkSize(size, limit int) error {
	if size <= limit {
		return nil
	}
	c.tooLarge.Add(1)
	return notSent(&LimitError{Size: uint64(size), Limit: limit})
}

func (c *client) ended() bool { return c.gone.Load() }

func (c *client) unsent(ctx context.Context) error {
	if c.ended() {
		return notSent(c.pipe.closeCause())
	}
	return notSent(await.Cause(ctx))
}

func notSent(cause error) error { return wiring.Interrupted(ErrNotSent, cause) }

func (c *client) close() {
	_ = c.pipe.Close()
	c.wg.Wait()
}

func (c *client) snapshotStats() Stats {
	st := c.stats.snapshot()
	if !c.ended() {
		st.Pipes = 1
	}
	return st
}

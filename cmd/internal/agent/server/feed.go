package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/pubsub"
)

// feed is a subscription for server-sent events. It outlives its connection for a while, and keeps its
// latest events for a client that returns with Last-Event-ID.
type feed struct {
	id, pattern string
	cancel      context.CancelFunc
	clients     chan feedClient
	done        chan struct{}
	err         error // why the feed closed; set before done is closed

	// guarded by feeds.mu
	users int
	idle  time.Time // when users last fell to 0

	// owned by run
	client    *feedClient
	history   []feedEvent
	bytes     int
	forgotten int // number of the last message dropped from the history
	count     int // total messages, including missed ones; used to number the events
}

type feedClient struct {
	*sse
	ctx      context.Context
	lost     bool // the client asked to resume a feed that no longer exists
	released chan struct{}
}

// A feedEvent is an entry of a feed's history. through is the number of the last message that it accounts for.
type feedEvent struct {
	through int
	name    string
	data    any
	size    int
}

// feeds holds the feeds of a gateway by ID. Their number is limited to the number of allowed streams.
type feeds struct {
	mu  sync.Mutex
	all map[string]*feed
}

// follow streams the messages of a topic pattern as server-sent events. It responds once all publishers know of the
// subscription.
func (c *apiCall) follow(ctx context.Context) (any, error) {
	if err := pubsub.CheckPattern(c.to.Topic); err != nil {
		return nil, usage("the %v", err)
	}
	leave, err := c.gateway.enterStream()
	if err != nil {
		return nil, err
	}
	defer leave()
	lastID := c.lastPosition()
	id, number, _ := strings.Cut(lastID, "-")
	last, err := strconv.Atoi(number)
	if err != nil || last < 0 {
		id = ""
	}
	f := c.gateway.acquireFeed(id, c.to.Topic)
	defer c.gateway.feeds.release(f)
	if f.id != id {
		last = 0
	}
	client := feedClient{&sse{apiCall: c, stream: c.eventPrefix(f.id), n: last}, ctx, lastID != "" && f.id != id, make(chan struct{})}
	select {
	case f.clients <- client:
		<-client.released
		return nil, nil
	case <-f.done:
		return nil, cmp.Or[error](f.err, reject(api.CodeUnreachable, "the agent is shutting down"))
	case <-ctx.Done():
		return nil, api.NewFault(api.CodeCanceled, "", "interrupted", ctx.Err())
	}
}

func (g *HTTPServer) acquireFeed(id, pattern string) *feed {
	g.feeds.mu.Lock()
	defer g.feeds.mu.Unlock()
	if f := g.feeds.all[id]; f != nil && f.pattern == pattern {
		f.users++
		return f
	}
	// Evict an idle feed. There is at least one, because the caller holds a stream slot but no feed yet.
	if len(g.feeds.all) >= g.limits.streams {
		g.feeds.endOldestLocked()
	}
	ctx, cancel := context.WithCancel(context.Background())
	f := &feed{id: rand.Text(), pattern: pattern, cancel: cancel, users: 1, clients: make(chan feedClient), done: make(chan struct{})}
	if g.feeds.all == nil {
		g.feeds.all = make(map[string]*feed)
	}
	g.feeds.all[f.id] = f
	records := make(chan api.ListenerEvent)
	g.calls.Go(func() {
		defer close(records)
		for rec, err := range g.agent.Subscribe(ctx, api.ListenOptions{Topics: []string{pattern}, IsRemote: true}) {
			f.err = err
			if err != nil {
				return
			}
			records <- rec
		}
	})
	g.calls.Go(func() { f.run(ctx, g, records) })
	return f
}

func (x *feeds) endOldestLocked() {
	var oldest *feed
	for _, f := range x.all {
		if f.users == 0 && (oldest == nil || f.idle.Before(oldest.idle)) {
			oldest = f
		}
	}
	oldest.cancel()
	delete(x.all, oldest.id)
}

func (x *feeds) count() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.all)
}

func (x *feeds) release(f *feed) {
	x.mu.Lock()
	defer x.mu.Unlock()
	f.users--
	f.idle = time.Now()
}

func (x *feeds) expire(f *feed, after time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if f.users == 0 && time.Since(f.idle) >= after {
		f.cancel()
		delete(x.all, f.id)
	}
}

// run writes the subscription's events to the current client until records is closed. No other goroutine writes to the
// client.
func (f *feed) run(ctx context.Context, g *HTTPServer, records <-chan api.ListenerEvent) {
	defer f.end(g)
	tick := time.NewTicker(g.limits.alive)
	defer tick.Stop()
	var clients chan feedClient // nil until publishers know of the subscription
	var attached api.ListenerEvent
	for closing := g.closing; ; {
		var gone <-chan struct{}
		if f.client != nil {
			gone = f.client.ctx.Done()
		}
		select {
		case rec, ok := <-records:
			switch {
			case !ok:
				return
			case rec.Type == api.ListenerAttached:
				attached, clients = rec, f.clients
			case rec.Type == api.ListenerLagged:
				f.add(g, rec.Lost, feedEvent{name: rec.Type, data: g.missed(rec.Lost), size: bodyCost})
			case rec.Type == api.ListenerMessage:
				f.add(g, 1, feedEvent{name: rec.Type, data: rec.Message, size: bodyCost + len(rec.Message.Body)})
				var answer api.Answer
				if f.client == nil {
					answer.Verdict = api.Deferred
				}
				_ = g.agent.Answer(ctx, attached.ListenerID, rec.Seq, answer) // a local Answer never fails
			}
		case client := <-clients:
			client.lost = client.lost || attached.Warning != "" && client.n == 0
			f.attach(&client)
		case <-gone:
			f.detach()
		case <-tick.C:
			if f.client != nil && f.client.text(":\n\n") != nil {
				f.detach()
			}
			f.trim(g)
			g.feeds.expire(f, g.limits.resume)
		case <-closing:
			closing = nil
			f.cancel()
		}
	}
}

func (f *feed) end(g *HTTPServer) {
	f.cancel()
	g.feeds.mu.Lock()
	delete(g.feeds.all, f.id)
	g.feeds.mu.Unlock()
	if f.client != nil && f.err != nil {
		f.write(feedEvent{through: f.count, name: "fault", data: f.client.fault(f.err, false, queryWording)})
	}
	f.detach()
	close(f.done)
}

func (f *feed) attach(c *feedClient) {
	f.detach()
	f.client = c
	last := c.n
	if c.begin(false) != nil {
		f.detach()
	}
	if c.lost {
		f.write(feedEvent{through: last, name: api.ListenerLagged, data: c.gateway.missed(0)})
	}
	if f.forgotten > last {
		f.write(feedEvent{through: f.forgotten, name: api.ListenerLagged, data: c.gateway.missed(f.forgotten - last)})
	}
	for _, e := range f.history {
		if e.through > last {
			f.write(e)
		}
	}
}

func (f *feed) detach() {
	if f.client != nil {
		close(f.client.released)
		f.client = nil
	}
}

func (f *feed) add(g *HTTPServer, n int, e feedEvent) {
	e.through = f.count + n
	f.history, f.count, f.bytes = append(f.history, e), e.through, f.bytes+e.size
	f.trim(g)
	f.write(e)
}

func (f *feed) trim(g *HTTPServer) {
	share := min(g.limits.history, g.limits.histories/max(g.feeds.count(), 1))
	for f.bytes > share {
		f.forgotten = f.history[0].through
		f.bytes -= f.history[0].size
		f.history[0] = feedEvent{}
		f.history = f.history[1:]
	}
}

func (f *feed) write(e feedEvent) {
	if f.client == nil {
		return
	}
	f.client.n = e.through - 1
	if f.client.event(e.name, e.data) != nil {
		f.detach()
	}
}

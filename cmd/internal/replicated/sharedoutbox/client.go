package sharedoutbox

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Client is the [Store] of an agent that forwards its calls to the outbox's single host or leader. While that node is
// unavailable, a call is retried until its context is done, and then fails with api.CodeUnavailable.
type Client struct {
	servers   []string
	finder    *leaderFinder
	transport Transport
	running   context.Context
	session   putSession
	waiters   waiters
}

var _ Store = (*Client)(nil)

// NewClient returns a client of the outbox at one or more servers. Waits for jobs fail once running is done.
func NewClient(running context.Context, servers []string, transport Transport, log *slog.Logger) (*Client, error) {
	c := &Client{
		servers: servers, transport: transport, running: running,
		session: putSession{id: rand.Uint64(), floor: 1, open: make(map[uint64]bool)},
		waiters: waiters{byJob: make(map[string]*jobWaiters)},
	}
	c.finder = newLeaderFinder(servers, c.probe, log)
	return c, transport.Reserve(protocol.TopicJobChanged, c.onJobChanged)
}

// Close stops searching for the leader. Call it after the transport has shut down.
func (c *Client) Close() { c.finder.close() }

// Put stores at most one job, however often it has to repeat the request.
func (c *Client) Put(ctx context.Context, m Message, body []byte, extra wiring.PutOptions) (string, error) {
	// Validate here, because JSON would silently replace invalid UTF-8.
	err := cmp.Or(valid.Group(m.To), codec.ValidTopic(m.Topic), valid.Key(m.Key))
	for _, server := range c.servers { // any of them may become the leader, and must then read the job
		err = cmp.Or(err, wiring.CheckHeadersFor(c.transport, server, codec.HeadersFrom(ctx)))
	}
	if err != nil {
		return "", api.NewFault(api.CodeUsage, api.NotDelivered, fmt.Sprintf("the job was not stored (%s): %v", api.NotDelivered, err), err)
	}
	put := c.session.begin()
	defer c.session.finish(put)
	if extra.OnQueued != nil {
		extra.OnQueued() // call it immediately, because the jobs of a group are unordered
	}
	r, err := c.call(ctx, &request{Op: opPut, Message: m, PlainKey: extra.PlainKey, Put: put, payload: payload{codec.HeadersFrom(ctx), body}})
	return r.ID, err
}

func (c *Client) Job(ctx context.Context, call api.JobCall) (api.Job, error) {
	if call.Wait && call.Action == "" {
		return c.awaitJob(ctx, call)
	}
	return c.job(ctx, jobRequest(call))
}

func (c *Client) job(ctx context.Context, req *request) (api.Job, error) {
	r, err := c.call(ctx, req)
	job := r.Job
	job.HasOptions = r.HasOptions
	if job.HasResult {
		job.Result = append([]byte{}, r.body...)
	}
	return job, err
}

func (c *Client) Show(ctx context.Context, id string) (api.OutboxEntry, error) {
	r, err := c.call(ctx, &request{Op: opShow, ID: id})
	r.Entry.Content = r.body
	return r.Entry, err
}

func (c *Client) Remove(ctx context.Context, id string) (api.OutboxEntry, error) {
	r, err := c.call(ctx, &request{Op: opRemove, ID: id})
	return r.Entry, err
}

func (c *Client) Retry(ctx context.Context, id string) (string, error) {
	r, err := c.call(ctx, &request{Op: opRetry, ID: id})
	return r.ID, err
}

func (c *Client) Counts(ctx context.Context) ([]api.OutboxCount, error) {
	r, err := c.call(ctx, &request{Op: opCounts})
	return r.Counts, err
}

func (c *Client) List(ctx context.Context, q ListQuery) (Page, error) {
	// Ping first. A listing has no overall deadline, so an absent host would otherwise look like a hang.
	if q.Cursor == (Cursor{}) {
		if err := c.ping(ctx); err != nil {
			return Page{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	r, err := c.call(ctx, &request{Op: opList, List: q})
	return r.Page, err
}

// failoverTime is how much longer a listing waits for a replicated outbox, which may be electing a leader.
const failoverTime = 5 * time.Second

func (c *Client) ping(ctx context.Context) error {
	limit := c.responseTime()
	if c.finder.hasChoice() {
		limit += failoverTime
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := c.call(ctx, &request{Op: opPing})
	return err
}

// probe asks one server whether it is serving the outbox. Its timeout grows with previous, the duration of the last
// probe, because a leader replies only after a commit and may have slow disks.
func (c *Client) probe(ctx context.Context, host string, previous time.Duration) (*reply, error) {
	const maxSlowdown = 4
	usual := c.responseTime()
	ctx, cancel := context.WithTimeout(ctx, max(usual, maxSlowdown*min(previous, usual)))
	defer cancel()
	frame, err := encodeFrame(&request{Op: opPing}, payload{})
	if err != nil {
		return nil, err
	}
	return c.exchange(ctx, host, frame)
}

// responseTime is how long an available host may take for a small request, including a new connection.
func (c *Client) responseTime() time.Duration {
	limit := 3 * time.Second
	for _, name := range c.servers {
		limit = max(limit, 5*c.transport.RoundTrip(name))
	}
	return limit
}

// putSession numbers the Put calls of one Client; see wiring.PutRequest.
type putSession struct {
	id uint64

	mu    sync.Mutex
	last  uint64
	floor uint64 // the lowest number of an unfinished Put, or last+1
	open  map[uint64]bool
}

func (s *putSession) begin() wiring.PutRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last++
	s.open[s.last] = true
	return wiring.PutRequest{Session: s.id, Number: s.last, Floor: s.floor}
}

func (s *putSession) finish(r wiring.PutRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, r.Number)
	for s.floor <= s.last && !s.open[s.floor] {
		s.floor++
	}
}

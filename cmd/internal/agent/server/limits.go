package server

import (
	"errors"
	"io"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// limits holds a server's limits. The control socket uses only bodies, queries, header, body, idle, and the fields from
// inFlight on.
type limits struct {
	conns     int
	streams   int           // event streams and websockets
	bodies    int           // bytes of bodies in memory
	tickets   int           // unused tickets
	queries   int           // concurrent requests made by all queries; each request may hold a reply
	header    time.Duration // timeout for reading a request's header
	body      time.Duration // timeout for reading its body
	write     time.Duration // timeout for writing a response or one event
	idle      time.Duration // timeout between requests
	alive     time.Duration // keepalive interval of a stream
	ticket    time.Duration // lifetime of an unused ticket
	resume    time.Duration // how long a feed outlives its connection
	histories int           // bytes of event history, for all feeds
	history   int           // bytes of event history, per feed

	inFlight  int // concurrent calls per session
	window    int // bytes of the bodies of a session's concurrent calls
	abandoned int // bytes of keyed messages whose callers have disconnected
	waits     int // concurrent waits for jobs; each has a goroutine and takes about 18 KiB

	unread     int           // bytes of large responses that local clients may read without a timeout
	unreadTime time.Duration // write timeout for large responses once the unread budget is exhausted

	drain      time.Duration // time for calls in progress when a server closes
	closeGrace time.Duration // time for canceled calls to write their error
	restore    time.Duration // interval between checks of the control socket's files
}

func defaultLimits() limits {
	return limits{
		conns: 256, streams: 64, bodies: 64 << 20, tickets: 256, queries: 2048,
		header: 5 * time.Second, body: 20 * time.Second, write: 10 * time.Second,
		idle:  90 * time.Second, // proxies reuse a connection for 60 s, and must be the side that closes it
		alive: 15 * time.Second, ticket: 30 * time.Second, resume: 30 * time.Second, history: 2 << 20, histories: 128 << 20,
		inFlight: 1024, window: 16 << 20, abandoned: 64 << 20, waits: 8 << 10,
		unread: 32 << 20, unreadTime: 2 * time.Second,
		drain: 500 * time.Millisecond, closeGrace: 500 * time.Millisecond, restore: time.Second,
	}
}

const DefaultClients = 4096

// callConns is the number of connections that one address can use for calls, in addition to streams.
const callConns = 64

// withClients scales the limits of a gateway to n streams. It allows twice as many connections, because all streams may
// come from one proxy, and one address may use only half of the connections. It allows n tickets, because all clients
// may request one simultaneously after a restart.
func (l limits) withClients(n int) limits {
	l.streams, l.conns, l.tickets = n, max(l.conns, 2*(n+callConns)), max(l.tickets, n)
	return l
}

// clientsWithin returns the largest number of clients whose connections leave half of the given file descriptors to
// the node.
func clientsWithin(files int) int { return max(files/4-callConns, defaultLimits().streams) }

const (
	maxLocalHeader     = 64 << 10       // bytes of a header at the control socket
	maxHeader          = 32 << 10       // bytes of a header at the gateway; fits percent-encoded message headers
	maxTimeout         = 24 * time.Hour // the longest timeout that a call may ask for
	defaultCallTimeout = 5 * time.Second
	maxResultWrites    = 16      // concurrent writes of large job results beyond limits.unread
	bodyCost           = 1 << 10 // bytes of overhead that each body is charged
)

// budget is a counting semaphore that never blocks. The zero value has no capacity.
type budget struct {
	mu   sync.Mutex
	left int
}

func newBudget(n int) *budget { return &budget{left: n} }

func (b *budget) take(n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.left < n {
		return false
	}
	b.left -= n
	return true
}

func (b *budget) has(n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.left >= n
}

func (b *budget) give(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.left += n
}

// chargedBody charges a request's body to the gateway's memory as it is read, so that a slow client reserves only
// what it has sent.
type chargedBody struct {
	io.ReadCloser
	g    *HTTPServer
	read int
}

// chargeBody wraps body, or rejects it immediately if size bytes do not fit now. A negative size means unknown. The
// caller must call release on the result.
func (g *HTTPServer) chargeBody(body io.ReadCloser, size int64) (*chargedBody, error) {
	if size < 0 || size > api.MaxMessage {
		size = api.MaxMessage
	}
	if err := (bodyBudget{g}).Take(int(size)); err != nil {
		return nil, err
	}
	g.bodies.give(int(size))
	return &chargedBody{ReadCloser: body, g: g}, nil
}

func (b *chargedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if !b.g.bodies.take(n) {
		return 0, errBodiesFull
	}
	b.read += n
	return n, err
}

func (b *chargedBody) release() { bodyBudget{b.g}.Release(b.read) }

var errBodiesFull = errors.New("the gateway has too many messages in progress; try again in a moment")

type bodyBudget struct{ g *HTTPServer }

func (b bodyBudget) Take(size int) error {
	if !b.g.bodies.take(size + bodyCost) {
		return reject(api.CodeBusy, "%v", errBodiesFull)
	}
	return nil
}

func (b bodyBudget) Release(size int) { b.g.bodies.give(size + bodyCost) }

func (g *HTTPServer) enterStream() (leave func(), err error) {
	if !g.streams.take(1) {
		g.stats.streamsRefused.Add(1)
		return nil, reject(api.CodeBusy, "all %d streams of the gateway are in use; close one, try again later, or raise the agent's --http-clients", g.limits.streams)
	}
	g.stats.streams.Add(1)
	return func() {
		g.streams.give(1)
		g.stats.streams.Add(-1)
	}, nil
}

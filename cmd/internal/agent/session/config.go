package session

import (
	"context"
	"io"
	"iter"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Config configures a session. All fields are required unless noted otherwise.
type Config struct {
	Agent    Agent
	FastPath FastPath    // if nil, everything takes the slow path
	Memory   *Memory     // if nil, only the per-session limits apply
	Maps     *mapset.Set // nil if the agent has no maps
	Log      *slog.Logger

	Calls          int           // limit on concurrent calls
	Window         int           // byte limit for the bodies of open calls, and separately for queued messages
	Timeout        time.Duration // default timeout of a message
	HandlerTimeout time.Duration // default timeout of an answering listener

	Rights  rights.Rights
	IsLocal bool   // the client may use the features reserved for parley's commands
	Bodies  Budget // budget for call bodies, shared among sessions; may be nil
	Waits   Budget // budget for job waits, shared among sessions; each wait takes 1

	Requests Budget // budget for the concurrent requests of queries

	// Check validates and normalizes a message.
	Check func(d *api.Delivery, timeout time.Duration) error
	// Fault converts an error for the client. If isMessage is set, the fault needs an outcome. wording is
	// frame.WordingCommand, or the language that the client has specified.
	Fault func(err error, isMessage bool, wording string) *api.Fault
	// Lost counts messages that a listener has missed.
	Lost func(n int)

	Detached context.Context // parent context of messages that outlive their session
	Closing  <-chan struct{} // closed when the server begins to close
}

// Agent is the slow path: the blocking calls of api.Agent that a session uses. Package server provides it, and
// applies the same checks as for an HTTP request.
type Agent interface {
	Deliver(ctx context.Context, d api.Delivery) (api.Result, error)
	Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error]
	Subscribe(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error]
	Answer(ctx context.Context, listenerID string, seq uint64, a api.Answer) error
	Report(ctx context.Context, listenerID string, r api.ListenerReport) error
	Members(ctx context.Context) ([]api.Member, error)
	Audience(ctx context.Context, to api.SendOptions) (api.Audience, error)

	// Job also checks the client's rights, which depend on the job's topic.
	Job(ctx context.Context, call api.JobCall) (api.Job, error)
	Self() (name, instance string)
	// SharedOutbox returns a string that is equal on agents that use the same shared outbox, or "" without one.
	SharedOutbox() string
	// LinkIsFull reports whether data for node is queued behind a link that is working but saturated.
	LinkIsFull(node string) bool
}

// FastPath is the interface through which a session sends and answers messages without a goroutine or timer for each.
// If it declines a message, or a call fails, the session falls back to [Agent].
type FastPath interface {
	// StartCall starts a send or request asynchronously. If it returns false, it has done nothing.
	StartCall(ctx context.Context, c *wiring.Call, d *api.Delivery, timeout time.Duration, then wiring.Completion, b *flush.Batch) bool

	// TryPush queues a push without blocking, and does not retain body. If it returns false, it has done nothing.
	TryPush(node, topic string, body []byte) bool

	// TryPublish is like Agent.Deliver for a publish without options, but neither blocks nor retains body. If done is
	// false, it has done nothing.
	TryPublish(ctx context.Context, topic string, h codec.Headers, body []byte) (p api.Published, done bool, err error)

	// PublishQuiet and PushQuiet are like Agent.Deliver, for a message without options whose result is not needed. They
	// do not retain body. If done is false, they have done nothing.
	PublishQuiet(ctx context.Context, topic string, h codec.Headers, body []byte) (done bool, err error)
	PushQuiet(ctx context.Context, node, topic string, h codec.Headers, body []byte) (done bool, err error)

	// AnswerNow is like Answer, but does not retain a.Reply. The reply is sent when b is flushed.
	AnswerNow(listenerID string, seq uint64, a api.Answer, b *flush.Batch)

	// ProlongHandler makes a node that is shutting down accept messages until end is called, as it does while a
	// handler runs. It returns nil if the node is not shutting down, or has already stopped accepting messages.
	ProlongHandler() (end func())

	// SetFrozen records whether the client of a listener or subscriber has stopped responding. A frozen client gets no
	// new messages, but keeps those already sent to it.
	SetFrozen(listenerID string, frozen bool)
}

// A Budget limits a resource that sessions share.
type Budget interface {
	Take(size int) error
	Release(size int)
}

// Conn is a connection to a client.
type Conn interface {
	// Frames returns the source of the client's frames, which calls idle before it waits for more.
	// gate is nil for a local client.
	Frames(idle func(), gate frame.Gate) Source
	// CarriesRaw reports whether raw bodies can be sent. It is valid only after a frame has been read.
	CarriesRaw() bool
	// AllowSilence disables the connection's own keepalive, because the session monitors the client. The connection
	// then stays open as long as the client's host is up.
	AllowSilence()

	// Write blocks until it has written some of b, and returns the count even with an error.
	Write(b []byte) (int, error)
	// TryWrite writes as much as possible without blocking, which may be nothing.
	TryWrite(b []byte) int

	// End closes the connection gracefully after the last Write. If stopping is set, the reason is the agent's
	// shutdown. Otherwise the client sent a malformed frame.
	End(stopping bool)
	// Close closes the connection immediately, interrupting reads and writes.
	io.Closer
}

// Source yields frames in the manner of frame.Reader.
type Source interface {
	ReadClient(f *frame.FromClient) error
	Trim()
}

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
	"github.com/parley-mesh/parley/unicast"
)

// Config is what a session needs of its server. All fields must be set, unless they say otherwise.
type Config struct {
	Agent    Agent
	FastPath FastPath    // nil: all takes the slow path
	Memory   *Memory     // nil: only the bounds of one session apply
	Maps     *mapset.Set // nil: the agent holds none
	Log      *slog.Logger

	Calls          int           // at a time
	Window         int           // bytes of calls, and again of the messages in lanes
	Timeout        time.Duration // of a message that names none
	HandlerTimeout time.Duration // of an answering listener that names none

	Rights  rights.Rights // of the client
	IsLocal bool          // the client may use what only the commands do
	Bodies  Budget        // that the bodies of calls share with other sessions; may be nil
	Waits   Budget        // that the waits for jobs share with other sessions, at 1 each

	// Check completes a message, or rejects it.
	Check func(d *api.Delivery, timeout time.Duration) error
	// Fault words an error for the client. isMessage says that the fault needs an outcome.
	// wording is frame.WordingCommand, or else the language that the client has named.
	Fault func(err error, isMessage bool, wording string) *api.Fault
	// Lost counts messages that a listener has missed.
	Lost func(n int)

	Detached context.Context // of the messages that outlive their session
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
	// Self returns the node's name, and its instance in hexadecimal.
	Self() (name, instance string)
	// SharedOutbox returns a string that is equal on agents that use the same shared outbox, or "" without one.
	SharedOutbox() string
	// LinkIsFull reports whether bytes for node wait for a link that carries them.
	LinkIsFull(node string) bool
}

// FastPath is the interface through which a session sends and answers messages without a goroutine or timer for each.
// agent.Agent implements it. If it declines a message, or a call fails, the session falls back to [Agent].
type FastPath interface {
	// StartCall begins a send or request as unicast.Messenger.Start does. False means that it has done nothing.
	StartCall(ctx context.Context, c *unicast.Call, d *api.Delivery, timeout time.Duration, then unicast.Completion, b *flush.Batch) bool

	// PublishQuiet and PushQuiet are Deliver for a message without options, whose result nobody reads.
	// They do not keep body. False means that nothing was done.
	PublishQuiet(ctx context.Context, topic string, h codec.Headers, body []byte) (done bool, err error)
	PushQuiet(ctx context.Context, node, topic string, h codec.Headers, body []byte) (done bool, err error)

	// AnswerNow is Answer that does not keep a.Reply. The reply leaves when b is flushed.
	AnswerNow(listenerID string, seq uint64, a api.Answer, b *flush.Batch)

	// ProlongHandler makes a stopping node accept messages until end is called, as it does while a handler runs.
	// It returns nil if the node does not stop, or accepts none any more.
	ProlongHandler() (end func())

	// SetFrozen says whether the client of a listener or subscriber has stopped working. A frozen one gets no new
	// messages, and keeps those that it has.
	SetFrozen(listenerID string, frozen bool)
}

// Budget bounds what sessions hold together.
type Budget interface {
	Take(size int) error
	Release(size int)
}

// Conn is a connection to a client.
type Conn interface {
	// Frames returns the source of the client's frames, which calls idle before it waits for more.
	// gate is nil for a local client.
	Frames(idle func(), gate frame.Gate) Source
	// CarriesRaw reports whether raw bodies can be sent. It is known once a frame was read.
	CarriesRaw() bool
	// AllowSilence says that the session watches the client itself, so the connection lasts as long as the client's host.
	AllowSilence()

	// Write waits until it has written some of b, and returns how much, also with an error.
	Write(b []byte) (int, error)
	// TryWrite writes what the connection takes without waiting, which may be nothing.
	TryWrite(b []byte) int

	// End closes the connection after the last Write, because the agent stops or the client's frames are broken.
	End(stopping bool)
	// Close ends the connection at once. It interrupts reading and writing.
	io.Closer
}

// Source yields frames in the manner of frame.Reader.
type Source interface {
	ReadClient(f *frame.FromClient) error
	Trim()
}

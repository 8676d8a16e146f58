package frame

import (
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// FromClient is a frame that a client sends to the agent, such as a message or an answer. The comment on each field
// lists the types of frame that use it; see also structs.go.
type FromClient struct {
	Type string
	Ref  Ref
	Body []byte // message, answer, or the value for a map

	// These fields belong to a message. For a broadcast, Node is encoded as "to".
	api.SendOptions
	Headers codec.Headers
	Timeout time.Duration // 0 means the default

	Parallel int  // query, which also has the fields of a request
	FailFast bool // query

	Listener   api.ListenOptions // listen and subscribe
	Map        MapFields
	Job        api.JobCall // job frames, which may also set Timeout
	WithResult bool        // job: return the result as the body

	Seq    uint64     // answer
	Answer api.Answer // answer; its Reply is in Body

	Hello

	Kind   string              // flush: limits the flush to publishes, or to the pushes to Node
	Report *api.ListenerReport // report, which only the parley command sends
}

// Hello holds the options of a hello frame.
type Hello struct {
	Raw       bool   `json:"raw"`                      // the agent may send raw bodies
	Pings     bool   `json:"pings"`                    // the client writes something after each ping
	Marks     bool   `json:"marks"`                    // the client answers TypeMark frames
	Lanes     bool   `json:"lanes"`                    // the client keeps the order of messages that have a lane
	Results   bool   `json:"results"`                  // an answer without a body is an empty result
	Outputs   bool   `json:"outputs"`                  // a request's fault may have a body, the output of the failed command
	Goodbye   bool   `json:"goodbye"`                  // the agent sends TypeGoodbye at the end of a graceful shutdown
	Unordered bool   `json:"unordered"`                // the agent may reorder pushes, publishes and stored messages that have a Ref
	Language  string `json:"language"`                 // the client library for which advice is worded
	Wording   string `json:"wording" frame:"unlisted"` // WordingCommand, or empty
}

// WordingCommand requests faults in the form that the control socket's HTTP routes use: with Exit and Reason, and
// with advice that refers to flags.
const WordingCommand = "command"

func Message(ref Ref, d api.Delivery, timeout time.Duration) FromClient {
	return FromClient{Type: d.Kind, Ref: ref, Body: d.Body, SendOptions: d.SendOptions, Headers: d.Headers, Timeout: timeout}
}

func (f *FromClient) IsMessage() bool {
	switch f.Type {
	case api.KindSend, api.KindRequest, api.KindPush, api.KindOutbox, api.KindBroadcast, api.KindPublish:
		return true
	}
	return false
}

// IsQuiet reports whether f is a message that gets a response only if it fails.
func (f *FromClient) IsQuiet() bool {
	return f.Ref.IsZero() && (f.Type == api.KindPush || f.Type == api.KindPublish && !f.Acked)
}

func (f *FromClient) hasTopic() bool {
	return f.IsMessage() || f.Type == TypeAudience || f.Type == TypeQuery
}

// IsForCommands reports whether f uses a feature that only Parley's own programs may use, on the Unix socket.
func (f *FromClient) IsForCommands() bool {
	return f.Type == TypeReport || f.Wording != "" || f.Listener.Paused || !utf8.ValidString(f.Owner) ||
		f.Type == TypeAnswer && (!f.Answer.Verdict.HasRun() || f.Answer.ExitCode != 0) ||
		f.Type == TypeSubscribe && len(f.Listener.Topics) > 1
}

// FitsLine reports whether the line of f is within MaxLine.
func (f *FromClient) FitsLine() bool {
	const longestEscape = len(`\u0000`)
	text := len(f.Node) + len(f.Topic) + len(f.Key) + len(f.Owner) + len(f.Job.ID) + len(f.Map.Name) + len(f.Map.Prefix)
	if f.Map.Key == nil && f.Listener.Topics == nil && text < MaxLine/2/longestEscape {
		return true
	}
	head := *f
	head.Body = nil
	return len(head.Append(nil))+maxLateFields <= MaxLine
}

// maxLateFields bounds the bytes of the ref, the timeout and the size, which a caller of FitsLine may set afterwards.
const maxLateFields = 128

// Delivery returns the message in f. It shares f's Body.
func (f *FromClient) Delivery() api.Delivery {
	return api.Delivery{Kind: f.Type, SendOptions: f.SendOptions, Headers: f.Headers, Body: f.Body}
}

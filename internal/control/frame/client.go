package frame

import (
	"encoding/json"
	"reflect"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// FromClient is a frame that a client sends to the agent, such as a message or an answer. The comment on each field
// lists the types of frame that use it; see also layout.go.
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

	Raw   bool // hello: the agent may send raw bodies
	Pings bool // hello: the client writes something after each ping
	Marks bool // hello: the client answers TypeMark frames
	Lanes bool // hello: the client keeps the order of messages that have a lane

	Results   bool   // hello: an answer without a body is an empty result
	Outputs   bool   // hello: a request's fault may have a body, the output of the failed command
	Goodbye   bool   // hello: the agent sends TypeGoodbye at the end of a graceful shutdown
	Unordered bool   // hello: the agent may reorder pushes, publishes and stored messages that have a Ref
	Language  string // hello: the client library for which advice is worded

	Kind string // flush: limits the flush to publishes, or to the pushes to Node

	// Only the parley command uses these fields; see also IsForCommands.
	Wording string              // hello: WordingCommand, or empty
	Report  *api.ListenerReport // report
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

func (f *FromClient) IsForCommands() bool {
	return f.Type == TypeReport || f.Wording != "" || f.Listener.Paused ||
		f.Type == TypeAnswer && (!f.Answer.Verdict.HasRun() || f.Answer.ExitCode != 0) ||
		f.Type == TypeSubscribe && len(f.Listener.Topics) > 1
}

// Delivery returns the message in f. It shares f's Body.
func (f *FromClient) Delivery() api.Delivery {
	return api.Delivery{Kind: f.Type, SendOptions: f.SendOptions, Headers: f.Headers, Body: f.Body}
}

// Append appends the encoding of f, with a raw body, to b. It omits the fields that f's type does not have.
func (f *FromClient) Append(b []byte) []byte {
	b = begin(b, f.Type, f.Ref)
	layout := layouts[f.Type]
	for _, field := range layout.fields {
		b = appendField(b, field.name, field.in(f))
	}
	// Write an empty topic explicitly, because omitting the field would select the default topic.
	if (f.IsMessage() || f.Type == TypeAudience || f.Type == TypeQuery) && f.Topic == "" {
		b = append(b, `,"topic":""`...)
	}
	if !layout.hasBody || len(f.Body) == 0 {
		return end(b)
	}
	return endWithRaw(b, f.Body)
}

func appendField(b []byte, name string, value any) []byte {
	if isZero(value) {
		return b
	}
	b = append(appendString(append(b, ','), name), ':')
	switch v := value.(type) {
	case *string:
		return appendString(b, *v)
	case *time.Duration:
		return appendString(b, v.String())
	case *codec.Headers:
		return appendHeaders(b, *v)
	case single:
		return appendString(b, (*v.list)[0])
	case several:
		return appendJSON(b, v.list)
	case *bool, verdictFlag:
		return append(b, "true"...)
	case *uint64:
		return strconv.AppendUint(b, *v, 10)
	}
	return appendJSON(b, value)
}

func isZero(value any) bool {
	switch v := value.(type) {
	case single:
		return len(*v.list) != 1
	case several:
		return len(*v.list) < 2
	case verdictFlag:
		return *v.verdict != v.means
	}
	return reflect.ValueOf(value).Elem().IsZero()
}

// single is a JSON string field that is stored as a list of one element.
type single struct{ list *[]string }

func (s single) decode(data []byte) error {
	var text string
	err := json.Unmarshal(data, &text)
	if text != "" {
		*s.list = []string{text}
	}
	return err
}

// several is a JSON array field, which is used instead of a single for two or more elements.
type several struct{ list *[]string }

// verdictFlag is a boolean JSON field that encodes one verdict.
type verdictFlag struct {
	verdict *api.Verdict
	means   api.Verdict
}

func (v verdictFlag) decode(data []byte) error {
	var isSet bool
	err := json.Unmarshal(data, &isSet)
	if isSet {
		*v.verdict = max(*v.verdict, v.means)
	}
	return err
}

package frame

import (
	"encoding/json"
	"reflect"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// FromClient is a frame that a client sends to the agent, such as a message or an answer. Type determines which
// fields apply; see layout.go.
type FromClient struct {
	Type string
	Ref  Ref
	Body []byte // of a message or an answer, or the value for a map

	// Of a message. Node is the field "to" of a broadcast.
	api.SendOptions
	Headers codec.Headers
	Timeout time.Duration // 0: the default

	Listener   api.ListenOptions // of listen and subscribe
	Map        MapFields
	Job        api.JobCall // of job, which may also have Timeout
	WithResult bool        // of job: the result is wanted as the body

	Seq    uint64     // of an answer
	Answer api.Answer // without Reply, which is Body

	Raw   bool // of hello
	Pings bool // of hello: the client writes something after each ping
	Marks bool // of hello: the client answers frames of TypeMark

	Results   bool   // of hello: an answer without a body is an empty result
	Outputs   bool   // of hello: the fault of a request may have a body, the output of the command that failed
	Goodbye   bool   // of hello: a graceful shutdown of the agent ends with a frame of TypeGoodbye
	Unordered bool   // of hello: pushes, publishes and stored messages that are calls may overtake each other
	Language  string // of hello: advice is worded for the client of this language

	Kind string // of flush: it covers only the publishes, or only the pushes to Node

	// Only the commands of the program use these, like Listener.Paused, the several patterns of a subscription, and
	// the verdicts of a message that has not run.
	Wording string              // of hello: WordingCommand, or empty
	Report  *api.ListenerReport // of report
}

// WordingCommand asks for faults as the control socket's routes give them: with Exit and Reason,
// and with advice that names flags.
const WordingCommand = "command"

// Message returns a frame that sends d.
func Message(ref Ref, d api.Delivery, timeout time.Duration) FromClient {
	return FromClient{Type: d.Kind, Ref: ref, Body: d.Body, SendOptions: d.SendOptions, Headers: d.Headers, Timeout: timeout}
}

// IsMessage reports whether f has a message for other nodes.
func (f *FromClient) IsMessage() bool {
	switch f.Type {
	case api.KindSend, api.KindRequest, api.KindPush, api.KindOutbox, api.KindBroadcast, api.KindPublish:
		return true
	}
	return false
}

// IsQuiet reports whether f is a message that gets no result.
func (f *FromClient) IsQuiet() bool {
	return f.Ref.IsZero() && (f.Type == api.KindPush || f.Type == api.KindPublish && !f.Acked)
}

// IsForCommands reports whether f uses what only the commands of the program may.
func (f *FromClient) IsForCommands() bool {
	return f.Type == TypeReport || f.Wording != "" || f.Listener.Paused ||
		f.Type == TypeAnswer && (!f.Answer.Verdict.HasRun() || f.Answer.ExitCode != 0) ||
		f.Type == TypeSubscribe && len(f.Listener.Topics) > 1
}

// Delivery returns the message of f, which shares its Body.
func (f *FromClient) Delivery() api.Delivery {
	return api.Delivery{Kind: f.Type, SendOptions: f.SendOptions, Headers: f.Headers, Body: f.Body}
}

// Append appends f to b, with its body raw. It leaves out the fields that its type does not have.
func (f *FromClient) Append(b []byte) []byte {
	b = begin(b, f.Type, f.Ref)
	layout := layouts[f.Type]
	for _, field := range layout.fields {
		b = appendField(b, field.name, field.in(f))
	}
	if (f.IsMessage() || f.Type == TypeAudience) && f.Topic == "" { // without the field it would have the default topic
		b = append(b, `,"topic":""`...)
	}
	if !layout.hasBody || len(f.Body) == 0 {
		return end(b)
	}
	return endWithRaw(b, f.Body)
}

// appendField appends the field that value points to, unless it is zero.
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

// single is a field with one string, which is kept as a list.
type single struct{ list *[]string }

func (s single) decode(data []byte) error {
	var text string
	err := json.Unmarshal(data, &text)
	if text != "" {
		*s.list = []string{text}
	}
	return err
}

// several is the field for the list of a single that has more than one string.
type several struct{ list *[]string }

// verdictFlag is a boolean field that stands for one verdict.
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

package frame

import (
	"encoding/base64"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// FromAgent is a frame that the agent sends to a client, such as a result or an incoming message. The comment on each
// field lists the types of frame that use it.
type FromAgent struct {
	Type    string `json:"type"`
	Ref     Ref    `json:"ref,omitzero"`
	Version int    `json:"version,omitempty"` // welcome

	Outcome string `json:"outcome,omitempty"` // result
	Node    string `json:"node,omitempty"`    // welcome and attached: the agent; result and fault: the member of a group

	Instance     string `json:"instance,omitempty"`      // welcome
	SharedOutbox string `json:"shared_outbox,omitempty"` // welcome
	Limits       Limits `json:"limits,omitzero"`         // welcome

	Stored    *api.Stored    `json:"stored,omitempty"`    // result of outbox
	Receipt   *api.Receipt   `json:"receipt,omitempty"`   // result of broadcast
	Published *api.Published `json:"published,omitempty"` // result of publish
	Job       *api.Job       `json:"job,omitempty"`       // result of job
	Audience  *api.Audience  `json:"audience,omitempty"`  // result of audience; attached, for a query
	Parallel  int            `json:"parallel,omitempty"`  // attached, for a query
	Members   []api.Member   `json:"members,omitempty"`   // result of members

	Maps    []api.MapInfo `json:"maps,omitempty"`    // result of maps
	Sync    api.Sync      `json:"sync,omitempty"`    // result and attached, for one map
	Found   bool          `json:"found,omitempty"`   // result of map_get
	Key     *string       `json:"key,omitempty"`     // entry
	Deleted bool          `json:"deleted,omitempty"` // entry

	Number uint64     `json:"number,omitempty"` // fault: the number of a quiet message, starting at 1
	Error  *api.Fault `json:"error,omitempty"`  // fault, end, entry

	WindowFull bool `json:"window_full,omitempty"` // fault: the call was not started, and can be sent again later

	Warning string `json:"warning,omitempty"` // attached, and any frame that has a Sync field
	Seq     uint64 `json:"seq,omitempty"`     // message, cancel, mark, entry
	Reason  string `json:"reason,omitempty"`  // cancel
	Lost    int    `json:"lost,omitempty"`    // lagged

	// These fields are set only when reading. [AppendReply], [AppendMessage] and [FromAgent.AppendValue] write the
	// corresponding frames.
	Reply   []byte      `json:"-"` // result of request or job, or the value of a key
	Message api.Message `json:"-"` // message

	// TimeoutMillis is how much longer the sender of a message will wait, or 0 if that is unknown. It is set only
	// when reading; [AppendMessage] derives it from api.Message.Deadline.
	TimeoutMillis uint64 `json:"-"`
}

type Limits struct {
	Message int `json:"message_bytes"` // size of one body
	Calls   int `json:"calls"`         // calls in flight
	Window  int `json:"window_bytes"`  // total size of the messages in flight, each plus Overhead
}

// Append appends a frame that has no body.
func (f *FromAgent) Append(b []byte) []byte {
	if f.Type != TypeResult || f.Outcome == "" || f.Published == nil && f.Receipt == nil {
		return append(appendJSON(b, new(*f)), '\n') // the copy keeps f itself off the heap
	}
	b = appendText(begin(b, TypeResult, f.Ref), `,"outcome":`, f.Outcome)
	b = appendText(b, `,"node":`, f.Node)
	p := f.Published
	switch {
	case p == nil:
		return end(appendJSON(append(b, `,"receipt":`...), f.Receipt))
	case !isPlainPublished(p):
		return end(appendJSON(append(b, `,"published":`...), p))
	}
	b = appendString(append(b, `,"published":{"topic":`...), p.Topic)
	b = strconv.AppendInt(append(b, `,"nodes":`...), int64(p.Nodes), 10)
	b = strconv.AppendInt(append(b, `,"groups":`...), int64(p.Groups), 10)
	return end(append(b, `,"complete":true}`...))
}

// isPlainPublished reports whether p is complete, and has nothing but a topic and counts.
func isPlainPublished(p *api.Published) bool {
	return p.Complete && p.Similar == "" && len(p.Handled)+len(p.Failed)+len(p.Lacking)+len(p.Down)+len(p.Denied) == 0
}

func beginHandled(b []byte, ref Ref, member string) []byte {
	b = append(begin(b, TypeResult, ref), `,"outcome":"`+api.OutcomeHandled+`"`...)
	return appendText(b, `,"node":`, member)
}

// AppendHandled appends the result of a send. member may be empty.
func AppendHandled(b []byte, ref Ref, member string) []byte { return end(beginHandled(b, ref, member)) }

func AppendQueued(b []byte, ref Ref) []byte {
	return end(append(begin(b, TypeResult, ref), `,"outcome":"`+api.OutcomeQueued+`"`...))
}

func AppendReply(b []byte, ref Ref, member string, reply []byte, raw bool) []byte {
	b = beginHandled(b, ref, member)
	if raw {
		return endWithRaw(b, reply)
	}
	return end(appendBody(b, reply))
}

func AppendStored(b []byte, ref Ref, s api.Stored) []byte {
	b = append(begin(b, TypeResult, ref), `,"outcome":"`+api.OutcomeStored+`"`...)
	b = appendString(append(b, `,"stored":{"id":`...), s.ID)
	b = appendString(append(b, `,"receiver":`...), s.Receiver)
	if len(s.Similar) > 0 {
		b = appendJSON(append(b, `,"similar":`...), s.Similar)
	}
	b = appendText(b, `,"warning":`, s.Warning)
	return end(append(b, '}'))
}

// AppendMessage appends a TypeMessage frame, whose object has the fields of api.MessageJSON. It omits seq, the time
// and the ID if they are zero.
func AppendMessage(b []byte, ref Ref, seq uint64, m *api.Message, raw bool) []byte {
	b = beginMessage(b, ref, seq, m, raw)
	if raw {
		return endWithRaw(b, m.Body)
	}
	return end(append(appendBody(b, m.Body), '}'))
}

// beginMessage appends a message frame up to its body. For a raw body, which follows the line, it also closes the
// message's object.
func beginMessage(b []byte, ref Ref, seq uint64, m *api.Message, raw bool) []byte {
	b = appendNumber(begin(b, TypeMessage, ref), `,"seq":`, seq)
	b = append(b, `,"message":{`...)
	if !m.Time.IsZero() {
		b = m.Time.AppendFormat(append(b, `"time":"`...), time.RFC3339Nano)
		b = append(b, `",`...)
	}
	b = appendString(append(b, `"kind":`...), m.Kind)
	b = appendText(b, `,"id":`, m.ID)
	b = appendString(append(b, `,"from":`...), m.From)
	b = appendFlag(b, `,"proven":`, m.Proven)
	b = appendFlag(b, `,"plain":`, m.Plain)
	b = appendText(b, `,"remote":`, m.Remote)
	b = appendText(b, `,"group":`, m.Group)
	b = appendString(append(b, `,"topic":`...), m.Topic)
	if !m.Headers.IsZero() {
		b = appendHeaders(append(b, `,"headers":`...), m.Headers)
	}
	b = appendText(b, `,"job_id":`, m.JobID)
	b = appendNumber(b, `,"attempt":`, uint64(m.Attempt))
	b = appendFlag(b, `,"wants_result":`, m.WantsResult)
	b = appendNumber(b, `,"lane":`, m.Lane)
	if !m.Deadline.IsZero() { // rounded up, so that the handler does not give up before the sender
		b = appendNumber(b, `,"timeout_ms":`, uint64(max(time.Until(m.Deadline).Milliseconds(), 0))+1)
	}
	if !m.Expires.IsZero() { // a time instead of a duration, so that the frame's wait in the socket counts
		b = m.Expires.UTC().AppendFormat(append(b, `,"expires":"`...), time.RFC3339Nano)
		b = append(b, '"')
	}
	if raw {
		return append(b, '}')
	}
	return appendSize(b, m.Body)
}

func decodeBody(text, encoded *string) ([]byte, error) {
	switch {
	case text != nil:
		return []byte(*text), nil
	case encoded != nil:
		return base64.StdEncoding.DecodeString(*encoded)
	}
	return nil, nil
}

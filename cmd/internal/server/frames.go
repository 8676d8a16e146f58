package server

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/jsonlimit"
)

// Types of frames. Each is a text message of a websocket with one JSON object.
const (
	frameSend      = api.KindSend      // client: a message to Node
	frameRequest   = api.KindRequest   // client: a message to Node, which replies
	frameBroadcast = api.KindBroadcast // client: a message to all
	frameListen    = "listen"          // client: subscribes to the node's messages; at most once
	frameAnswer    = "answer"          // client: the result of message Seq

	frameResult   = "result"   // server: the call Ref is done
	frameFault    = "fault"    // server: the call Ref failed; without Ref, listening has ended
	frameAttached = "attached" // server: listening has begun
	frameMessage  = "message"  // server: a message arrived
	frameCancel   = "cancel"   // server: the sender no longer waits for the answer to Seq
	frameLagged   = "lagged"   // server: messages were missed
)

// clientFrame is a frame from the client.
type clientFrame struct {
	Type    string   `json:"type"`
	Ref     string   `json:"ref,omitempty"` // comes back with the result
	Node    string   `json:"node,omitempty"`
	Topic   *string  `json:"topic,omitempty"`
	Timeout string   `json:"timeout,omitempty"`
	Body    *string  `json:"body,omitempty"` // text, or else Base64
	Base64  *string  `json:"body_base64,omitempty"`
	Topics  []string `json:"topics,omitempty"` // listen
	Answer  bool     `json:"answer,omitempty"` // listen: this client answers what it gets
	Watch   bool     `json:"watch,omitempty"`  // listen: copies only
	Slots   int      `json:"slots,omitempty"`  // listen: messages that it answers at a time
	Seq     uint64   `json:"seq,omitempty"`    // answer
	Error   string   `json:"error,omitempty"`  // answer: it failed, and why

	To *string `json:"to,omitempty"` // broadcast: a group

	Headers codec.Headers `json:"headers,omitzero"`

	options url.Values // the fields that api.PublicOptions declares, as parameters
}

// serverFrame is a frame from the gateway.
type serverFrame struct {
	Type    string       `json:"type"`
	Ref     string       `json:"ref,omitempty"`
	Outcome string       `json:"outcome,omitempty"` // result of send and request
	Body    *string      `json:"body,omitempty"`    // result of request
	Base64  *string      `json:"body_base64,omitempty"`
	Receipt *api.Receipt `json:"receipt,omitempty"` // result of broadcast
	Error   *api.Fault   `json:"error,omitempty"`   // fault
	Node    string       `json:"node,omitempty"`    // attached: whose messages these are; result: the member of a group
	Seq     uint64       `json:"seq,omitempty"`     // message, cancel
	Message *api.Heard   `json:"message,omitempty"` // written by writeMessage
	Lost    int          `json:"lost,omitempty"`    // lagged
}

// maxFrame holds the largest body in base64 and the other fields, in bytes.
const maxFrame = (api.MaxMessage+2)/3*4 + 16<<10

// maxRef bounds the ref that is echoed to a client, in bytes.
const maxRef = 128

// frameFields returns the fields that a frame may have beside its type. Others are rejected.
func frameFields(kind string) []string {
	message := []string{"ref", "topic", "timeout", "headers", "body", "body_base64"}
	for _, o := range api.PublicOptions(kind) {
		message = append(message, o.Name)
	}
	switch kind {
	case frameSend, frameRequest:
		return append(message, "node")
	case frameBroadcast:
		return append(message, "to")
	case frameListen:
		return []string{"ref", "topics", "answer", "watch", "slots"}
	case frameAnswer:
		return []string{"ref", "seq", "body", "body_base64", "error"}
	}
	return nil
}

// readFrame parses a client's frame. With an error it still returns the Ref, if it was readable.
func readFrame(data []byte) (f clientFrame, err error) {
	if !utf8.Valid(data) {
		return f, usage("the frame is not UTF-8; put binary data into body_base64")
	}
	if err := jsonlimit.Check(data); err != nil {
		return f, usage("the frame is invalid: %v", err)
	}
	if err := json.Unmarshal(data, &f); err != nil {
		f.Ref = clip(f.Ref)
		return f, usage("the frame is invalid: %v", err)
	}
	if len(f.Ref) > maxRef {
		f.Ref = clip(f.Ref)
		return f, usage("the ref has more than %d bytes", maxRef)
	}
	known := frameFields(f.Type)
	if known == nil {
		return f, usage("there is no frame of type %.40q; a client sends send, request, broadcast, listen or answer", f.Type)
	}
	var given map[string]json.RawMessage
	if err := json.Unmarshal(data, &given); err != nil {
		return f, usage("the frame is invalid: %v", err)
	}
	for name := range given {
		if name != "type" && !slices.Contains(known, name) {
			return f, usage("a frame of type %s has no field %.40q", f.Type, name)
		}
	}
	if f.Body != nil && f.Base64 != nil {
		return f, usage("the frame has both a body and a body_base64")
	}
	f.options, err = frameOptions(f.Type, given)
	return f, err
}

// frameOptions returns the options among the fields of a message's frame, as parameters.
func frameOptions(kind string, fields map[string]json.RawMessage) (url.Values, error) {
	p := url.Values{}
	for _, o := range api.PublicOptions(kind) {
		field, ok := fields[o.Name]
		if !ok {
			continue
		}
		var text string
		var err error
		if o.IsSwitch() {
			var on bool
			err = json.Unmarshal(field, &on)
			text = strconv.FormatBool(on)
		} else {
			err = json.Unmarshal(field, &text)
		}
		if err != nil {
			return nil, usage("the frame is invalid: %s: %v", o.Name, err)
		}
		p.Set(o.Name, text)
	}
	return p, nil
}

// isMessage reports whether the frame has a message for other nodes.
func (f *clientFrame) isMessage() bool {
	return f.Type == frameSend || f.Type == frameRequest || f.Type == frameBroadcast
}

// params returns a message's fields as the parameters of the same call over HTTP.
func (f *clientFrame) params() url.Values {
	p := url.Values{api.ParamTimeout: {f.Timeout}, api.ParamHeader: api.HeaderLines(f.Headers)}
	maps.Copy(p, f.options)
	if f.Type != frameBroadcast {
		p.Set(api.ParamNode, f.Node)
	}
	if f.To != nil {
		p.Set(api.ParamTo, *f.To)
	}
	if f.Topic != nil {
		p.Set(api.ParamTopic, *f.Topic)
	}
	return p
}

func clip(ref string) string { return ref[:min(len(ref), maxRef)] }

// bytes returns the decoded body, unless it is too large for a message.
func (f *clientFrame) bytes() ([]byte, error) {
	var body []byte
	switch {
	case f.Body != nil:
		body = []byte(*f.Body)
	case f.Base64 != nil:
		var err error
		body, err = base64.StdEncoding.DecodeString(*f.Base64)
		if err != nil {
			return nil, usage("body_base64 is not base64: %v", err)
		}
	}
	if len(body) > api.MaxMessage {
		return nil, api.TooLarge("the body", "more")
	}
	return body, nil
}

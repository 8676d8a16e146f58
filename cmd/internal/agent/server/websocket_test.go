package server

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// serverFrame has the frame fields that clients of the first releases read.
type serverFrame struct {
	Type    string           `json:"type"`
	Ref     string           `json:"ref,omitempty"`
	Outcome string           `json:"outcome,omitempty"`
	Body    *string          `json:"body,omitempty"`
	Base64  *string          `json:"body_base64,omitempty"`
	Receipt *api.Receipt     `json:"receipt,omitempty"`
	Error   *api.Fault       `json:"error,omitempty"`
	Node    string           `json:"node,omitempty"`
	Seq     uint64           `json:"seq,omitempty"`
	Message *api.MessageJSON `json:"message,omitempty"`
	Lost    int              `json:"lost,omitempty"`
}

// maxRef bounds a ref, in bytes.
const maxRef = 128

type wsClient struct {
	*websocket.Conn
	t *testing.T
}

func (r *rig) dial(path string, headers ...string) wsClient {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), testwait.Limit)
	defer cancel()
	req := r.request("GET", path, "", headers...)
	ws, _, err := websocket.Dial(ctx, "ws://"+r.addr+path, &websocket.DialOptions{HTTPHeader: req.Header, HTTPClient: r.client})
	if err != nil {
		r.t.Fatal(err)
	}
	ws.SetReadLimit(4 << 20)
	r.t.Cleanup(func() { ws.CloseNow() })
	return wsClient{ws, r.t}
}

func (c wsClient) send(text string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testwait.Limit)
	defer cancel()
	if err := c.Write(ctx, websocket.MessageText, []byte(text)); err != nil {
		c.t.Fatalf("%.100s: %v", text, err)
	}
}

func (c wsClient) receive() (f serverFrame) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testwait.Limit)
	defer cancel()
	_, data, err := c.Read(ctx)
	if err == nil {
		err = json.Unmarshal(data, &f)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return f
}

func TestWebsocketCalls(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.reply = []byte("re")
	r.agent.receipt = api.Receipt{ID: "1", Members: 2}
	c := r.dial("/v1/ws")
	for frame, want := range map[string]struct{ asked, answer string }{
		`{"type":"send","ref":"1","node":"node2","body":"hello"}`:                                         {`send {Node:node2 Topic:default Wait:false} "hello"`, `{"type":"result","ref":"1","outcome":"handled"}`},
		`{"type":"send","node":"node2","topic":"orders","wait":true,"timeout":"1m","body_base64":"/w=="}`: {`send {Node:node2 Topic:orders Wait:true} "\xff"`, `{"type":"result","outcome":"handled"}`},
		`{"type":"request","ref":"2","node":"node2"}`:                                                     {`request {Node:node2 Topic:default Wait:false} ""`, `{"type":"result","ref":"2","outcome":"handled","body":"re"}`},
		`{"type":"broadcast","ref":"3","topic":"t","body":"x"}`:                                           {`broadcast t false "x"`, `{"type":"result","ref":"3","outcome":"queued","receipt":{"id":"1","reliable":false,"members":2}}`},
		`{"type":"broadcast","ref":"4","reliable":true}`:                                                  {`broadcast default true ""`, `{"type":"result","ref":"4","outcome":"handled","receipt":{"id":"1","reliable":false,"members":2}}`},
		`{"type":"send","ref":"5","node":"node2","body":"` + strings.Repeat(`\u0000`, 10) + `"}`:          {`send {Node:node2 Topic:default Wait:false} "` + strings.Repeat(`\x00`, 10) + `"`, `{"type":"result","ref":"5","outcome":"handled"}`},
	} {
		before := len(r.agent.recordedCalls())
		c.send(frame)
		if got, _ := json.Marshal(c.receive()); string(got) != want.answer {
			t.Errorf("%s: %s, want %s", frame, got, want.answer)
		}
		if asked := r.agent.recordedCalls()[before:]; len(asked) != 1 || asked[0] != want.asked {
			t.Errorf("%s: asked %q, want %q", frame, asked, want.asked)
		}
	}
	// Send a message of the maximum size, as text and as base64.
	for _, body := range []string{`"body":"` + strings.Repeat("x", api.MaxMessage), `"body_base64":"` + strings.Repeat("AAAA", api.MaxMessage/3)} {
		c.send(`{"type":"send","node":"node2",` + body + `"}`)
		if got := c.receive(); got.Outcome != "handled" {
			t.Errorf("%.30s: got %+v, want handled", body, got)
		}
	}
	c.send(`{"type":"send","ref":"big","node":"node2","body":"` + strings.Repeat("x", api.MaxMessage+1) + `"}`)
	if got := c.receive(); got.Type != "fault" || got.Ref != "big" || got.Error.Code != api.CodeTooLarge || got.Error.Outcome != api.NotDelivered {
		t.Errorf("one byte over the limit: got %+v, want CodeTooLarge", got)
	}
	r.agent.setErr(api.NewFault(api.CodeUnknownNode, api.NotDelivered, "no such node", nil))
	c.send(`{"type":"send","ref":"e","node":"x"}`)
	if got := c.receive(); got.Type != "fault" || got.Ref != "e" || !reflect.DeepEqual(*got.Error, api.Fault{Code: api.CodeUnknownNode, Message: "no such node", Outcome: api.NotDelivered}) {
		t.Errorf("got fault %+v, want CodeUnknownNode", got.Error)
	}
}

func TestWebsocketListens(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dial("/v1/ws")
	c.send(`{"type":"answer","seq":1}`)
	if got := c.receive(); got.Type != "fault" {
		t.Errorf("answer without a listener: got %+v, want a fault", got)
	}
	c.send(`{"type":"listen","ref":"l","topics":["orders.*"]}`)
	if got := c.receive(); got.Type != "attached" || got.Ref != "l" || got.Node != "node1" {
		t.Errorf("got %+v, want attached to node1 with ref l", got)
	}
	r.agent.records <- message(1, "hello")
	if got := c.receive(); got.Type != "message" || got.Seq != 1 || *got.Message.Body != "hello" {
		t.Errorf("got %+v, want message 1 with body hello", got)
	}
	if got := <-r.agent.answers; got != `session 1 "" ""` {
		t.Errorf("got answer %s, want an empty answer to message 1", got)
	}
	r.agent.records <- api.ListenerEvent{Type: api.ListenerLagged, Lost: 3}
	if got := c.receive(); got.Type != "lagged" || got.Lost != 3 || r.g.Stats().StreamsLost != 3 {
		t.Errorf("got %+v, want lagged with 3 lost", got)
	}
	for _, f := range []string{`{"type":"listen"}`, `{"type":"answer","seq":1}`} {
		c.send(f)
		if got := c.receive(); got.Type != "fault" || got.Error.Code != api.CodeUsage {
			t.Errorf("%s: got %+v, want a usage fault", f, got)
		}
	}
	r.agent.ended = api.NewFault(api.CodeUnreachable, "", "the agent is shutting down", nil)
	close(r.agent.records)
	if got := c.receive(); got.Type != "fault" || got.Ref != "" || got.Error.Code != api.CodeUnreachable {
		t.Errorf("got last frame %+v, want CodeUnreachable without a ref", got)
	}
}

func TestWebsocketAnswers(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dial("/v1/ws")
	c.send(`{"type":"listen","answer":true,"slots":4}`)
	c.receive()
	if got := r.agent.recordedCalls()[0]; got != "listen {Topics:[] Answer:true Slots:4 Paused:false Limit:0 Watch:false Groups:[] Timeout:1h0m0s Resume: Held:[] ReturnTime:10s IsRemote:true NoAnswers:false Lanes:false Process:*session.session Sink:<nil>}" {
		t.Errorf("got agent call %s, want an answering listener with 4 slots", got)
	}
	for i, test := range []struct{ frame, answer string }{
		{`"body":"HELLO"`, `"HELLO" ""`},
		{`"body_base64":"/w=="`, `"\xff" ""`},
		{`"error":"no"`, `"" "no"`},
		{`"ref":"x"`, `"" ""`},
		{`"error":"` + strings.Repeat("x", api.MaxReason+1) + `"`, `"" "` + strings.Repeat("x", api.MaxReason) + `"`},
	} {
		r.agent.records <- message(uint64(i+1), "hello")
		if got := c.receive(); got.Seq != uint64(i+1) {
			t.Fatalf("got %+v, want seq %d", got, i+1)
		}
		c.send(fmt.Sprintf(`{"type":"answer","seq":%d,%s}`, i+1, test.frame))
		if got := <-r.agent.answers; got != fmt.Sprintf("session %d %s", i+1, test.answer) {
			t.Errorf("got answer %s, want %s", got, test.answer)
		}
	}
	r.agent.records <- api.ListenerEvent{Type: api.ListenerCancel, Seq: 9}
	if got := c.receive(); got.Type != "cancel" || got.Seq != 9 {
		t.Errorf("got %+v, want a cancel for seq 9", got)
	}
	c.send(`{"type":"answer"}`)
	if got := c.receive(); got.Type != "fault" {
		t.Errorf("answer without a seq: got %+v, want a fault", got)
	}
}

// An invalid frame gets a fault that explains it, and the websocket stays open.
func TestBadFrames(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.dial("/v1/ws")
	for frame, words := range map[string]string{
		`{"type":"shout","ref":"r"}`:                                           "request, send",
		`{"type":"send","ref":"r","nod":"x"}`:                                  "nod",
		`{"type":"send","ref":"r","node":"n","seq":1}`:                         "seq",
		`{"type":"send","ref":"r","node":"n","reliable":true}`:                 "reliable",
		`{"type":"send","ref":"r","NODE":"n"}`:                                 "NODE",
		`{"type":"send","ref":"r","node":"n","body":"a","body_base64":"YQ=="}`: "both",
		`{"type":"send","ref":"r","node":"n","body_base64":"?"}`:               "base64",
		`{"type":"send","ref":"r","node":"n","timeout":"25h"}`:                 "24h0m0s",
		`{"type":"send","node":"n"} {}`:                                        "after",
		`{"type":"listen","ref":"r","topics":["a*b"]}`:                         "matches nothing",
		`{"type":"listen","ref":"r","slots":1}`:                                "slots",
		`{"type":"listen","ref":"r","answer":true,"slots":1025}`:               "slots",
		`{"type":"listen","ref":"r","answer":true,"slots":-1}`:                 "slots",
		`[]`: "is invalid", `null`: "type", `{`: "is invalid", ``: "is invalid",
		"{\"type\":\"send\",\"body\":\"\xff\"}":                           "UTF-8",
		`{"type":"cancel","ref":"` + strings.Repeat("r", maxRef+1) + `"}`: "ref",
	} {
		c.send(frame)
		got := c.receive()
		if got.Type != "fault" || got.Error.Code != api.CodeUsage || !strings.Contains(got.Error.Message, words) {
			t.Errorf("%.80s: got %+v %+v, want a usage fault with %q", frame, got, got.Error, words)
		}
		if strings.Contains(frame, `"ref":"r",`) && got.Ref != "r" || len(got.Ref) > maxRef {
			t.Errorf("%.80s: got ref %.20q, want the frame's ref if it is valid", frame, got.Ref)
		}
	}
	if asked := r.agent.recordedCalls(); len(asked) > 0 {
		t.Errorf("got agent calls %q, want none", asked)
	}
}

func TestWebsocketLimits(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.inFlight = 2; l.bodies = 3 * bodyCost })
	r.agent.block = make(chan struct{})
	c := r.dial("/v1/ws")
	for range 2 {
		c.send(`{"type":"send","ref":"w","node":"n","timeout":"1m"}`)
	}
	testwait.For(t, "the calls are there", func() bool { return len(r.agent.recordedCalls()) == 2 })
	c.send(`{"type":"send","ref":"x","node":"n"}`)
	if got := c.receive(); got.Ref != "x" || got.Error == nil || got.Error.Code != api.CodeBusy {
		t.Errorf("third call: got %+v, want CodeBusy", got)
	}
	other := r.dial("/v1/ws")
	other.send(`{"type":"send","ref":"y","node":"n","body":"x"}`)
	if got := other.receive(); got.Ref != "y" || got.Error == nil || got.Error.Code != api.CodeBusy {
		t.Errorf("body beyond the memory limit: got %+v, want CodeBusy", got)
	}
	close(r.agent.block)
	for range 2 {
		if got := c.receive(); got.Ref != "w" || got.Outcome != "handled" {
			t.Errorf("got %+v, want handled with ref w", got)
		}
	}
	testwait.For(t, "the memory is given back", func() bool { return r.g.bodies.take(3 * bodyCost) })
	r.g.bodies.give(3 * bodyCost)
	if r.g.Stats().Busy != 2 {
		t.Errorf("got %+v, want Busy = 2", r.g.Stats())
	}

	// An oversized frame or an unexpected binary message closes the websocket.
	c.send(`{"type":"send","body":"` + strings.Repeat("x", frame.MaxLine) + `"}`)
	if _, _, err := c.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusMessageTooBig {
		t.Errorf("oversized frame: got %v, want StatusMessageTooBig", err)
	}
	if err := other.Write(t.Context(), websocket.MessageBinary, []byte("{}")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := other.Read(t.Context()); websocket.CloseStatus(err) != websocket.StatusUnsupportedData {
		t.Errorf("binary message: got %v, want StatusUnsupportedData", err)
	}
}

func TestClosingAWebsocketCancelsItsCalls(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.agent.block = make(chan struct{})
	c := r.dial("/v1/ws")
	c.send(`{"type":"send","node":"n","timeout":"5m"}`)
	testwait.For(t, "the call is there", func() bool { return len(r.agent.recordedCalls()) == 1 })
	c.CloseNow()
	testwait.For(t, "it is gone", func() bool { return r.g.Stats().Streams == 0 })
	if !r.g.bodies.take(r.g.limits.bodies) {
		t.Error("the call's memory was not released")
	}
}

func TestWebsocketHandshake(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *HTTPConfig, _ *limits) { c.Origins = []string{"https://app.example.org"} })
	upgrade := []string{"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="}
	for name, test := range map[string]struct {
		headers []string
		status  int
	}{
		"none":        {nil, 426},
		"old version": {[]string{"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 8", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="}, 400},
		"no key":      {[]string{"Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13"}, 400},
		"no token":    {append([]string{"Authorization"}, upgrade...), 401},
		"evil page":   {append([]string{"Origin: https://evil.example"}, upgrade...), 403},
		"other port":  {append([]string{"Origin: http://127.0.0.1:1"}, upgrade...), 403},
	} {
		if got := r.do("GET", "/v1/ws", "", test.headers...); got.status != test.status || got.fault(t).Message == "" {
			t.Errorf("%s: got %d %s, want %d", name, got.status, got.body, test.status)
		}
	}
	r.dial("/v1/ws", "Origin: https://app.example.org")
	r.dial("/v1/ws", "Origin: http://"+r.addr)
	ticket := struct{ Ticket string }{}
	if err := json.Unmarshal([]byte(r.do("POST", "/v1/tickets?scope=members+*", "").body), &ticket); err != nil {
		t.Fatal(err)
	}
	r.dial("/v1/ws?ticket="+ticket.Ticket, "Authorization")
	if s := r.g.Stats(); s.Streams != 3 || s.OriginRefused != 2 || s.Unauthorized != 1 {
		t.Errorf("got %+v, want 3 streams, 2 refused origins and 1 unauthorized request", s)
	}
}

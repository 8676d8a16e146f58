package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	typeJSON   = "application/json"
	typeStream = "application/x-ndjson"
)

// apiCall is one request at the control socket or the gateway.
type apiCall struct {
	*base
	gateway *HTTPServer  // nil at the control socket
	surplus *surplusConn // the connection, if it was accepted while file descriptors were short; otherwise nil
	w       http.ResponseWriter
	r       *http.Request

	grant  // the caller's rights; on the control socket they never expire
	route  route
	params url.Values // from path, query and headers
	args
	body        []byte
	releaseBody func()
	status      int // HTTP status of a successful response

	ticketUse *ticketUse // nil unless the caller authenticated with a ticket
	resumable bool       // the client may have received that ticket's resume key
}

// run parses an authenticated request, calls its handler and writes the response. It returns errors for its caller to
// write.
func (c *apiCall) run() (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.stats.panics.Add(1)
			c.log.Error("an API call panicked", "path", c.r.URL.Path, "panic", p, "stack", string(debug.Stack()))
			err = errors.New("the agent failed during this call; see its log")
		}
	}()
	if err := c.parse(); err != nil {
		return err
	}
	if err := cmp.Or(c.authorize(), c.checkSurplus()); err != nil {
		return err
	}
	if c.route.isMessage() {
		defer c.dropBody()
		if err := c.readMessage(); err != nil {
			return err
		}
	}
	ctx := c.r.Context()
	if !c.route.stream {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeout)
		defer cancel()
	}
	if c.route.joined {
		waiting, cancel := context.WithTimeout(ctx, c.timeout) // a stream's context has no deadline
		defer cancel()
		if err := c.awaitJoin(waiting, c.to.Node != ""); err != nil {
			return err
		}
	}
	c.status = http.StatusOK
	notJoined := c.agent.CheckJoined()
	response, err := c.route.handle(c, ctx)
	c.dropBody() // a client that is slow to read the response must not block other messages
	if notJoined != nil && deniesReceiver(err) {
		return notJoined
	}
	if err != nil || response == nil {
		return err
	}
	return c.respond(c.status, response)
}

// respond writes a []byte unchanged and any other value as JSON. It flushes, because a closing gateway drops its
// connections as soon as the last handler returns.
func (c *apiCall) respond(status int, v any) error {
	var body []byte
	kind := typeJSON
	switch v := v.(type) {
	case []byte:
		kind, body = api.TypeRaw, v
	case json.RawMessage:
		body = v
	default:
		text, err := json.Marshal(v)
		if err != nil {
			return err
		}
		body = append(text, '\n')
	}
	c.extendWriteDeadline()
	if c.gateway == nil && len(body) > smallBody {
		if c.unread.take(len(body)) {
			defer c.unread.give(len(body))
		} else { // the budget is exhausted, so do not let a frozen client keep the response in memory
			c.hurryReader()
		}
	}
	c.w.Header().Set("Content-Type", kind)
	c.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	_, _ = c.w.Write(body) // fails only when the client is gone
	_ = c.flush()
	return nil
}

func (c *apiCall) flush() error { return http.NewResponseController(c.w).Flush() }

// extendWriteDeadline restarts the write timeout of a gateway client. The control socket normally has no such timeout,
// because a command may be suspended at its terminal.
func (c *apiCall) extendWriteDeadline() {
	if c.gateway != nil {
		_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(c.limits.write))
	}
}

// hurryReader sets a short write deadline for a local client. It is used while unread responses exceed their memory
// budget.
func (c *apiCall) hurryReader() {
	_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(c.limits.unreadTime))
}

func streamLines[T any](c *apiCall, seq iter.Seq2[T, error]) (any, error) {
	c.w.Header().Set("Content-Type", typeStream)
	_ = c.flush() // a disconnected client is detected by the first write below
	enc := json.NewEncoder(c.w)
	for v, err := range seq {
		var line any = v
		if err != nil {
			line = api.StreamEnd{Fault: c.fault(err, false, api.CommandLine)}
		}
		if enc.Encode(line) != nil || c.flush() != nil || err != nil {
			break
		}
	}
	return nil, nil
}

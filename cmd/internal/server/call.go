package server

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/http"
	"net/url"
	"os"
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
	gateway *HTTPServer // nil at the control socket
	w       http.ResponseWriter
	r       *http.Request

	grant  // of the caller; it has no term at the control socket
	route  route
	params url.Values // from path, query and headers
	args
	body   []byte // of a message
	status int    // of a successful response

	ticketUse *ticketUse // if a ticket has authenticated the call
	resumable bool       // the client may have that ticket's pass
}

// run parses an authenticated request, calls its handler and writes the response.
// The caller writes the error.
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
	if err := c.authorize(); err != nil {
		return err
	}
	if c.route.isMessage() {
		body := c.r.Body
		if c.gateway != nil {
			charged, err := c.gateway.chargeBody(body, c.r.ContentLength)
			if err != nil {
				return err
			}
			defer charged.release()
			body = charged
		}
		if err := c.readBody(body); err != nil {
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
		waiting, cancel := context.WithTimeout(ctx, c.timeout) // a stream has no deadline of its own
		defer cancel()
		if err := c.awaitJoin(waiting, c.to.Node != ""); err != nil {
			return err
		}
	}
	c.status = http.StatusOK
	notJoined := c.agent.CheckJoined()
	response, err := c.route.handle(c, ctx)
	if notJoined != nil && deniesReceiver(err) {
		return notJoined
	}
	if err != nil || response == nil {
		return err
	}
	return c.respond(c.status, response)
}

// readBody reads up to MaxMessage bytes into c.body.
func (c *apiCall) readBody(body io.ReadCloser) (err error) {
	if size := c.r.ContentLength; size > api.MaxMessage {
		c.stats.tooLarge.Add(1)
		return api.TooLarge("the body", strconv.FormatInt(size, 10)+" bytes")
	}
	c.body, err = io.ReadAll(http.MaxBytesReader(c.w, body, api.MaxMessage))
	switch {
	case errors.As(err, new(*http.MaxBytesError)):
		c.stats.tooLarge.Add(1)
		return api.TooLarge("the body", "more")
	case errors.Is(err, errBodiesFull):
		return reject(api.CodeBusy, "%v", err)
	case errors.Is(err, os.ErrDeadlineExceeded):
		c.stats.tooSlow.Add(1)
		return reject(api.CodeTimeout, "the body did not arrive within %v", c.limits.body).withStatus(http.StatusRequestTimeout)
	case err != nil:
		return usage("cannot read the body: %v", err)
	}
	_ = http.NewResponseController(c.w).SetReadDeadline(time.Time{}) // its expiry would cancel the call
	return nil
}

// respond writes a []byte as it is and any other value as JSON. It flushes, because a
// closing gateway drops its connections as soon as the last handler returns.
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
	c.w.Header().Set("Content-Type", kind)
	c.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	_, _ = c.w.Write(body) // fails only when the client is gone
	_ = c.flush()
	return nil
}

func (c *apiCall) flush() error { return http.NewResponseController(c.w).Flush() }

// extendWriteDeadline gives a client of the gateway its time to read what follows. The
// control socket has no such limit: a command may be suspended at its terminal.
func (c *apiCall) extendWriteDeadline() {
	if c.gateway != nil {
		_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(c.limits.write))
	}
}

// streamLines writes each value of seq as a line of JSON, until seq ends or the client is gone.
func streamLines[T any](c *apiCall, seq iter.Seq2[T, error]) (any, error) {
	c.w.Header().Set("Content-Type", typeStream)
	_ = c.flush() // the first line reports a client that is gone
	enc := json.NewEncoder(c.w)
	for v, err := range seq {
		var line any = v
		if err != nil {
			line = api.StreamEnd{Fault: asFault(err, false)}
		}
		if enc.Encode(line) != nil || c.flush() != nil || err != nil {
			break
		}
	}
	return nil, nil
}

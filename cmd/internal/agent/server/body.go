package server

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// smallBody is the size up to which a body or response on the control socket is exempt from memory limits, because the
// connection itself uses more memory.
const smallBody = 16 << 10

// storeCopies multiplies the size of a stored message's body when it is charged to the memory limit. The outbox copies
// the body into a record and into pages, and rewrites adjacent records too.
const storeCopies = 8

// readMessage reads the body of a message into c.body, within the server's budget. The caller must call c.dropBody,
// even after an error.
func (c *apiCall) readMessage() error {
	if c.gateway == nil {
		return c.readLocalMessage()
	}
	charged, err := c.gateway.chargeBody(c.r.Body, c.r.ContentLength)
	if err != nil {
		return err
	}
	c.releaseBody = charged.release
	return c.readBody(charged, 0)
}

func (c *apiCall) readLocalMessage() error {
	size := c.r.ContentLength
	var body io.Reader = c.r.Body
	if size < 0 { // unknown length: read enough to find out whether the body is small
		start, err := io.ReadAll(io.LimitReader(body, smallBody+1))
		if err != nil || len(start) <= smallBody {
			c.body = start
			return c.bodyError(err)
		}
		size, body = api.MaxMessage, io.MultiReader(bytes.NewReader(start), body)
	}
	if size > smallBody && size <= api.MaxMessage {
		if err := c.awaitBodyMemory(int(size)); err != nil {
			return err
		}
		// Set a deadline, so that a stalled client cannot keep the reserved memory.
		_ = http.NewResponseController(c.w).SetReadDeadline(time.Now().Add(c.limits.body))
	}
	return c.readBody(body, c.r.ContentLength)
}

// awaitBodyMemory reserves memory for the body, and deducts the wait from the call's timeout. It gives up before the
// timeout expires, because a delivery that starts at the last moment would have the outcome UNKNOWN.
func (c *apiCall) awaitBodyMemory(size int) (err error) {
	node := cmp.Or(c.group, c.to.Node)
	key := flowKey{destination{c.route.kind, node}, node, c.to.Topic}
	if c.route.kind == api.KindOutbox {
		key.destination.node = "" // storing waits for the disk, not for the receiver
		size *= storeCopies
	}
	start, maxWait := time.Now(), c.timeout-min(c.timeout/4, defaultCallTimeout)
	ctx, cancel := context.WithTimeout(c.r.Context(), maxWait)
	defer cancel()
	c.releaseBody, err = c.localBodies.reserve(ctx, key, size)
	c.timeout -= time.Since(start)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return api.Explain(api.CodeTimeout, api.NotDelivered,
			"the message waited "+maxWait.Round(time.Millisecond).String()+" behind other large messages for the agent's memory ("+api.NotDelivered+")",
			api.Advise("send fewer large messages concurrently, or use a longer %s", api.OptionTimeout), err)
	case err != nil:
		return api.Stopping(api.NotDelivered, err)
	}
	return nil
}

// dropBody may be called more than once.
func (c *apiCall) dropBody() {
	if c.releaseBody != nil {
		c.releaseBody()
	}
	c.body, c.releaseBody = nil, nil
}

// readBody reads up to MaxMessage bytes into c.body. A positive size is the body's exact size, which readBody then
// allocates in advance.
func (c *apiCall) readBody(body io.Reader, size int64) (err error) {
	if declared := c.r.ContentLength; declared > api.MaxMessage {
		c.stats.tooLarge.Add(1)
		return api.TooLarge("the body", strconv.FormatInt(declared, 10)+" bytes")
	}
	if size > 0 {
		c.body = make([]byte, size)
		_, err = io.ReadFull(body, c.body)
	} else {
		c.body, err = io.ReadAll(http.MaxBytesReader(c.w, io.NopCloser(body), api.MaxMessage))
	}
	if err == nil {
		_ = http.NewResponseController(c.w).SetReadDeadline(time.Time{}) // an expiring read deadline would cancel the call
	}
	return c.bodyError(err)
}

func (c *apiCall) bodyError(err error) error {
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
	return nil
}

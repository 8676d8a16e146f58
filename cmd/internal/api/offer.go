package api

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync"
)

// offeredBody is the body of a message that leaves only when the agent asks for it (Expect: 100-continue).
//
// An agent that ends closes connections whose requests it has not begun. The client could not tell that
// from a crash in the middle of the call. If the body has not left, though, the message is NOT DELIVERED.
type offeredBody struct {
	mu        sync.Mutex
	asked     bool
	withdrawn bool
}

// offerBody makes req wait for the agent's request before it sends body.
func offerBody(req *http.Request, body []byte) *offeredBody {
	b := new(offeredBody)
	req.Header.Set("Expect", "100-continue")
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(offerReader{b, bytes.NewReader(body)}), nil }
	req.Body, _ = req.GetBody()
	if len(body) == 0 {
		req.ContentLength = -1 // the head alone would be the whole message
	}
	return b
}

// withdraw reports whether nothing of the body has left. Then nothing ever will.
func (b *offeredBody) withdraw() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.withdrawn = !b.asked
	return b.withdrawn
}

func (b *offeredBody) ask() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.asked = !b.withdrawn
	return b.asked
}

type offerReader struct {
	offer *offeredBody
	rest  *bytes.Reader
}

func (r offerReader) Read(p []byte) (int, error) {
	if !r.offer.ask() {
		return 0, errors.New("the message was withdrawn")
	}
	return r.rest.Read(p)
}

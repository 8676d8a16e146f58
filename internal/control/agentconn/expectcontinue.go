package agentconn

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync"
)

// heldBody is the body of a message that leaves only when the agent asks for it (Expect: 100-continue).
//
// An agent that ends closes connections whose requests it has not begun. The client could not tell that
// from a crash in the middle of the call. If the body has not left, though, the message is NOT DELIVERED.
type heldBody struct {
	mu        sync.Mutex
	asked     bool
	withdrawn bool
}

// holdBody makes req wait for the agent's request before it sends body.
func holdBody(req *http.Request, body []byte) *heldBody {
	b := new(heldBody)
	req.Header.Set("Expect", "100-continue")
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(heldReader{b, bytes.NewReader(body)}), nil }
	req.Body, _ = req.GetBody()
	if len(body) == 0 {
		req.ContentLength = -1 // the head alone would be the whole message
	}
	return b
}

// withdraw returns true if no byte of the body has been sent, and then prevents that.
func (b *heldBody) withdraw() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.withdrawn = !b.asked
	return b.withdrawn
}

func (b *heldBody) ask() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.asked = !b.withdrawn
	return b.asked
}

type heldReader struct {
	body *heldBody
	rest *bytes.Reader
}

func (r heldReader) Read(p []byte) (int, error) {
	if !r.body.ask() {
		return 0, errors.New("the message was withdrawn")
	}
	return r.rest.Read(p)
}

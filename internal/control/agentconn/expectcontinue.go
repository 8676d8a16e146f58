package agentconn

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync"
)

// heldBody is a request body that is sent only when the agent asks for it (Expect: 100-continue).
//
// Holding the body back lets the client determine the outcome of a failed call. During shutdown, an agent closes
// connections whose requests it has not started, and the client cannot tell this from a crash during the call. If the
// body has not been sent, the message is certainly NOT DELIVERED.
type heldBody struct {
	mu        sync.Mutex
	asked     bool
	withdrawn bool
}

func holdBody(req *http.Request, body []byte) *heldBody {
	b := new(heldBody)
	req.Header.Set("Expect", "100-continue")
	req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(heldReader{b, bytes.NewReader(body)}), nil }
	req.Body, _ = req.GetBody()
	if len(body) == 0 {
		req.ContentLength = -1 // use chunked encoding, or the headers alone would be a complete request
	}
	return b
}

// withdraw prevents the body from being sent. It returns false if sending has already started.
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

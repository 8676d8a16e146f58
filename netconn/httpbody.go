package netconn

import (
	"io"
	"net/http"
	"sync"
)

// A heldBody wraps the body of a request that may be retried on a second member. http.Transport closes a body when
// its dial fails, so heldBody defers a Close that comes before the first Read. A nil *heldBody represents no body.
type heldBody struct {
	getBody func() (io.ReadCloser, error) // http.Request.GetBody

	mu       sync.Mutex
	body     io.ReadCloser
	begun    bool
	closeDue bool
	released bool
}

func holdBody(req *http.Request) *heldBody {
	if req.Body == nil || req.Body == http.NoBody {
		return nil
	}
	return &heldBody{body: req.Body, getBody: req.GetBody}
}

func (h *heldBody) forAttempt() io.ReadCloser {
	if h == nil {
		return nil
	}
	return h
}

func (h *heldBody) Read(b []byte) (int, error) {
	h.mu.Lock()
	if h.closeDue { // the body counts as closed, although Close was deferred
		h.mu.Unlock()
		return 0, http.ErrBodyReadAfterClose
	}
	h.begun = true
	body := h.body
	h.mu.Unlock()
	return body.Read(b)
}

func (h *heldBody) Close() error {
	h.mu.Lock()
	h.closeDue = !h.begun && !h.released
	body, deferred := h.body, h.closeDue
	h.mu.Unlock()
	if deferred {
		return nil
	}
	return body.Close()
}

func (h *heldBody) rewind() bool {
	if h == nil {
		return true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closeDue = false
	if !h.begun {
		return true
	}
	if h.getBody == nil {
		return false
	}
	body, err := h.getBody()
	if err == nil {
		h.body, h.begun = body, false
	}
	return err == nil
}

func (h *heldBody) discard() {
	if h != nil {
		_ = h.Close()
	}
}

// release marks the end of all attempts, and performs any deferred Close.
func (h *heldBody) release() {
	if h == nil {
		return
	}
	h.mu.Lock()
	h.released = true
	body, due := h.body, h.closeDue
	h.mu.Unlock()
	if due {
		_ = body.Close()
	}
}

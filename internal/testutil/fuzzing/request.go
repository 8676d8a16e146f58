package fuzzing

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"testing/iotest"
)

// Request parses b as an HTTP request, and returns a function that yields a fresh copy of it on each call. Parsing in
// advance keeps its allocations out of a handler's measurement. The error is that of http.ReadRequest.
func Request(b []byte) (again func() *http.Request, err error) {
	r, err := http.ReadRequest(bufio.NewReader(bytes.NewReader(b)))
	if err != nil {
		return nil, err
	}
	body, end := io.ReadAll(r.Body)
	if end == nil {
		end = io.EOF
	}
	return func() *http.Request {
		its := r.WithContext(r.Context())
		its.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), iotest.ErrReader(end)))
		return its
	}, nil
}

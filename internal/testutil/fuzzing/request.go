package fuzzing

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"testing/iotest"
)

// Request has net/http read b, and returns what gives the request to a handler any number of times, or
// the error with which it is refused before that. What the reading costs is not the handler's.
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

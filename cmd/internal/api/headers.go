package api

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

// paramHeader is one header of a message, as NAME=VALUE. It may be repeated.
const paramHeader = "header"

// ParseHeaders reads headers in the form NAME=VALUE or "NAME: VALUE".
func ParseHeaders(lines []string) (codec.Headers, error) {
	var pairs []string
	for _, line := range lines {
		i := strings.IndexAny(line, "=:")
		if i < 0 {
			return codec.Headers{}, fmt.Errorf("header %.40q has no value; write NAME=VALUE", line)
		}
		value := line[i+1:]
		if line[i] == ':' {
			value = strings.TrimSpace(value)
		}
		pairs = append(pairs, line[:i], value)
	}
	return codec.NewHeaders(pairs...)
}

func headerLines(h codec.Headers) (lines []string) {
	for name, value := range h.All() {
		lines = append(lines, name+"="+value)
	}
	return lines
}

// withTraceContext adds the W3C trace context of r to h. A proxy may have set it without the
// client's knowledge, so a part that is invalid, too large or already in h is left out.
func withTraceContext(h codec.Headers, r *http.Request) codec.Headers {
	for _, name := range []string{"traceparent", "tracestate"} {
		value := strings.Join(r.Header.Values(name), ",")
		if value == "" {
			break
		}
		more, err := ParseHeaders(append(headerLines(h), name+"="+value))
		if err != nil {
			break
		}
		h = more
	}
	return h
}

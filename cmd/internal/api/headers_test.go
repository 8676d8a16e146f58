package api

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
)

func TestMessageHeaders(t *testing.T) {
	for _, row := range []struct{ query, parent, want string }{
		{"header=A%3D1%3D2&header=b:+x", "", "a=1=2 b=x"},
		{"header=a%3D1", "00-1-2-01", "a=1 traceparent=00-1-2-01"},
		{"header=traceparent%3Down", "of a proxy", "traceparent=own"},
		{"", strings.Repeat("x", 2000), ""},
	} {
		query, _ := url.ParseQuery(row.query)
		a, err := parseArgs(query)
		h := withTraceContext(a.headers, &http.Request{Header: http.Header{"Traceparent": {row.parent}}})
		if got := strings.Join(headerLines(h), " "); err != nil || got != row.want {
			t.Errorf("%s: %q, %v", row.query, got, err)
		}
	}
	if _, err := parseArgs(url.Values{paramHeader: {"name"}}); err == nil {
		t.Error("a header without a value was accepted")
	}
}

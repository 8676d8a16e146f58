package server

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

const parent = "00-0af7651916cd43dd8448eb211c80319c-00000000000000b7-01"

func TestTraceContext(t *testing.T) {
	for _, row := range []struct {
		parents []string
		kept    bool
	}{
		{[]string{parent}, true},
		{[]string{"01" + parent[2:] + "-more"}, true},
		{[]string{parent + "-more"}, false},
		{[]string{"ff" + parent[2:]}, false},
		{[]string{strings.ToUpper(parent)}, false},
		{[]string{strings.Replace(parent, "b7", "00", 1)}, false},
		{[]string{"garbage"}, false},
		{[]string{parent, parent}, false},
		{nil, false},
	} {
		r := &http.Request{Header: http.Header{"Traceparent": row.parents, "Tracestate": {"a=1", "b=2"}}}
		got, want := tracedHeaders(t, codec.Headers{}, r), ""
		if row.kept {
			want = "traceparent=" + row.parents[0] + " tracestate=a=1,b=2"
		}
		if got != want {
			t.Errorf("%q gives %q, want %q", row.parents, got, want)
		}
	}
}

func TestTraceStateWithWhiteSpace(t *testing.T) {
	r := &http.Request{Header: http.Header{"Traceparent": {parent}, "Tracestate": {"a=1,\tb=2 \t, c=x y"}}}
	got := tracedHeaders(t, codec.Headers{}, r)
	if want := "traceparent=" + parent + " tracestate=a=1,b=2,c=x y"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMessageHeaders(t *testing.T) {
	for _, row := range []struct{ query, parent, want string }{
		{"header=A%3D1%3D2&header=b:+x", "", "a=1=2 b=x"},
		{"header=a%3D1", parent, "a=1 traceparent=" + parent},
		{"header=traceparent%3Down", parent, "traceparent=own"},
		{"", strings.Repeat("x", 2000), ""},
	} {
		query, _ := url.ParseQuery(row.query)
		a, err := parseArgs(query)
		r := &http.Request{Header: http.Header{"Traceparent": {row.parent}}}
		if got := tracedHeaders(t, a.headers, r); err != nil || got != row.want {
			t.Errorf("%s: got %q, %v; want %q", row.query, got, err, row.want)
		}
	}
	if _, err := parseArgs(url.Values{api.ParamHeader: {"name"}}); err == nil {
		t.Error("a header without a value was accepted")
	}
}

func TestTraceContextThatDoesNotFitIsRefused(t *testing.T) {
	token, _ := codec.NewHeaders("token", strings.Repeat("t", codec.MaxHeaderBytes-100))
	r := &http.Request{Header: http.Header{"Traceparent": {parent}, "Tracestate": {"a=" + strings.Repeat("x", 100)}}}
	if _, err := withTraceContext(token, r); err == nil || !strings.Contains(err.Error(), "tracestate does not fit") {
		t.Errorf("got %v, want an error about tracestate", err)
	}
}

func tracedHeaders(t *testing.T, h codec.Headers, r *http.Request) string {
	t.Helper()
	h, err := withTraceContext(h, r)
	if err != nil {
		t.Error(err)
	}
	return strings.Join(api.HeaderLines(h), " ")
}

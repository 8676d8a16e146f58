package server

import (
	"net/http"
	"regexp"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
)

// traceParent matches the format in W3C Trace Context, section 3.2. Later versions may add fields.
var traceParent = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(-.*)?$`)

// listSeparator matches a comma of tracestate with the optional white space around it (section 3.3.1), which must be
// removed because a message header cannot contain a tab.
var listSeparator = regexp.MustCompile(`[ \t]*,[ \t]*`)

func isTraceParent(value string) bool {
	field := traceParent.FindStringSubmatch(value)
	if field == nil {
		return false
	}
	version, trace, parent, more := field[1], field[2], field[3], field[4]
	return version != "ff" && (version != "00" || more == "") && strings.Trim(trace, "0") != "" && strings.Trim(parent, "0") != ""
}

// withTraceContext adds the W3C trace context of r to h. An invalid context never fails the call, because a proxy may
// have set it without the client's knowledge. If traceparent is malformed, repeated or already in h, both it and
// tracestate are omitted. A tracestate that is too large is also omitted.
func withTraceContext(h codec.Headers, r *http.Request) codec.Headers {
	if parents := r.Header.Values("traceparent"); len(parents) != 1 || !isTraceParent(parents[0]) {
		return h
	}
	for _, name := range []string{"traceparent", "tracestate"} {
		value := listSeparator.ReplaceAllString(strings.Join(r.Header.Values(name), ","), ",")
		if value == "" {
			break
		}
		more, err := api.ParseHeaders(append(api.HeaderLines(h), name+"="+value))
		if err != nil {
			break
		}
		h = more
	}
	return h
}

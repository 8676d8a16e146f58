package server

import (
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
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

// withTraceContext adds the W3C trace context of r to h, and fails if it does not fit. An invalid context never fails
// the call, because a proxy may have set it without the client's knowledge. If traceparent is malformed, repeated or
// already in h, both it and tracestate are omitted.
func withTraceContext(h codec.Headers, r *http.Request) (codec.Headers, error) {
	if parents := r.Header.Values("traceparent"); len(parents) != 1 || !isTraceParent(parents[0]) {
		return h, nil
	}
	for _, name := range []string{"traceparent", "tracestate"} {
		value := listSeparator.ReplaceAllString(strings.Join(r.Header.Values(name), ","), ",")
		_, err := codec.NewHeaders(name, value)
		if value == "" || slices.Contains(h.Keys(), name) || errors.As(err, new(*codec.NameError)) {
			break
		}
		h.Set(name, value)
		if err := friend.Copy(h).Rejected; err != nil {
			return h, usage("the HTTP header %s does not fit in the message: %v", name, errors.Unwrap(err))
		}
	}
	return h, nil
}

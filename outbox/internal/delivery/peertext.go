package delivery

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// IsUnreported reports whether the text of a failure means that the handler did not report its own outcome, for
// example because it timed out or was killed. Its work may then be complete.
func IsUnreported(text string) bool { return strings.HasPrefix(text, wiretext.NoResult) }

// MarkUnreported returns text in a form for which IsUnreported is true.
func MarkUnreported(text string) string {
	return wiretext.NoResult + strings.TrimPrefix(text, wiretext.NoResult)
}

// RejectionText describes why a member rejected a job. A member reports "not now" with the status for a missing
// listener even if it has a listener, so that status is omitted.
func RejectionText(cause error) string {
	text := strings.TrimPrefix(cause.Error(), wiretext.NoListener+": ")
	if strings.HasPrefix(text, "not now") {
		return text
	}
	return cause.Error()
}

package delivery

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// IsUnreported reports whether the text of a failure means that the handler did not report its own outcome, for
// example because it timed out or was killed. Its work may then be complete.
func IsUnreported(text string) bool { return strings.HasPrefix(text, wiretext.NoResult) }

func MarkUnreported(text string) string {
	return wiretext.NoResult + strings.TrimPrefix(text, wiretext.NoResult)
}

// IsServerRejection reports whether a worker has rejected the server of a shared outbox, because of its policy or its
// list of servers. The same worker may accept the job from another server.
func IsServerRejection(cause error) bool {
	text := cause.Error()
	return strings.Contains(text, wiretext.ServerForbidden) || strings.Contains(text, wiretext.ServerNotListed)
}

// RejectionText describes why a member rejected a job. It omits the "no listener" prefix for "not now" and for a
// rejected server, because a member uses that status in those cases even if it has a listener.
func RejectionText(cause error) string {
	text := strings.TrimPrefix(cause.Error(), wiretext.NoListener+": ")
	if strings.HasPrefix(text, "not now") || IsServerRejection(cause) {
		return text
	}
	return cause.Error()
}

package client

import (
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// isTimeout reports whether the agent's reason for canceling a handler is the listener's timeout.
func isTimeout(reason string) bool { return strings.HasPrefix(reason, wiretext.ListenerTimeout) }

package hub

import (
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// isUnreported reports whether an answer means that the command for a stored job exited without reporting an outcome,
// for example because a signal killed it.
func isUnreported(a api.Answer) bool {
	return a.Verdict == api.Finished && strings.HasPrefix(a.Err, wiretext.NoResult)
}

package admin

import (
	"errors"

	"github.com/parley-mesh/parley/internal/control/api"
)

// lacksFeed reports whether err means that the agent has no identity feed.
func lacksFeed(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUsage
}

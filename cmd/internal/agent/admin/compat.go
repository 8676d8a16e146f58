package admin

import (
	"errors"

	"github.com/parley-mesh/parley/internal/control/api"
)

func lacksFeed(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUsage
}

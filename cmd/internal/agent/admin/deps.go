package admin

import (
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// The library detects these capabilities at run time, so only the assertions catch a changed method.
var (
	_ sp.Node              = (*Directory)(nil)
	_ wiring.Routed        = (*Directory)(nil)
	_ wiring.OverdueLister = (*Directory)(nil)
	_ access.Identified    = (*Directory)(nil)
	_ wiring.FailedNode    = (*api.Fault)(nil) // the errors of a Directory
)

package admin

import (
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/sp"
)

// The library detects these interfaces at run time, so only these assertions would catch a changed method signature.
var (
	_ sp.Node              = (*Directory)(nil)
	_ wiring.Routed        = (*Directory)(nil)
	_ wiring.OverdueLister = (*Directory)(nil)
	_ access.Identified    = (*Directory)(nil)
	_ wiring.FailedNode    = (*api.Fault)(nil) // the errors of a Directory
)

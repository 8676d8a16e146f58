package hub

import (
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// The library detects these interfaces at run time, so only these assertions would catch a changed method signature.
var (
	_ wiring.Starter[unicast.Message]          = (*Hub)(nil)
	_ unicast.Limiter                          = (*Hub)(nil)
	_ unicast.TopicChecker                     = (*Hub)(nil)
	_ wiring.Taker[unicast.Message]            = (*Hub)(nil)
	_ wiring.BroadcastTaker[broadcast.Message] = (*Hub)(nil)
	_ wiring.Isolator                          = (*Hub)(nil)
	_ wiring.GroupTopicChecker                 = (*Hub)(nil)
	_ wiring.GroupLoader[*unicast.Slots]       = (*Hub)(nil)
)

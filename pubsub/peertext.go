package pubsub

import (
	"errors"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/unicast"
)

// peerHeldBack reports whether err is a peer's errHeld.
func peerHeldBack(err error) bool {
	return errors.Is(err, unicast.ErrBusy) && strings.Contains(err.Error(), wiretext.CatchingUp)
}

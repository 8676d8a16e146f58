package server

import (
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

// A command line or its error can contain secrets.
func TestRestrictedInfoHidesEventHandlers(t *testing.T) {
	info := restrictedInfo(api.Info{EventHandlers: []api.EventHandler{{Command: "notify --token secret"}}})
	if info.EventHandlers != nil {
		t.Errorf("a member of the socket's group sees %+v", info.EventHandlers)
	}
}

package server

import (
	"net/url"

	"github.com/parley-mesh/parley/internal/control/api"
)

// dropStrayForce removes the force option from a plain send. Commands up to release 0.3 forward --force even without
// --outbox, and the agent would reject that.
func (rt route) dropStrayForce(query url.Values) {
	if rt.local == api.PathSend {
		query.Del(api.OptionForce.Name)
	}
}

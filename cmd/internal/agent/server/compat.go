package server

import (
	"net/url"

	"github.com/parley-mesh/parley/internal/control/api"
)

// dropStrayForce removes the option force from a plain send. Commands up to release 0.3 pass --force on even
// without --outbox, which would now be rejected.
func (rt route) dropStrayForce(query url.Values) {
	if rt.local == api.PathSend {
		query.Del(api.OptionForce.Name)
	}
}

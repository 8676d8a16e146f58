package cluster

import (
	"errors"
	"net/netip"

	"github.com/parley-mesh/parley/internal/net/localuser"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A node without an identity believes whatever reaches it. This file decides who may reach it.

var errUnnamed = errors.New(`an insecure node that other machines can reach needs a cluster name, ` +
	`because two unnamed clusters merge when one reuses an address of the other; ` +
	`choose a name, or "` + wiring.NoClusterName + `" to stay in an existing cluster that has none`)

// isUnauthenticated reports whether the node has no identity and runs on a real network.
func (s *settings) isUnauthenticated() bool { return s.identity == nil && s.wired().Network == nil }

// isPrivate reports whether the node admits only its own user; see underlay.Binding.
func (s *settings) isPrivate() bool {
	return s.isUnauthenticated() && !s.Insecure && localuser.Supported
}

// checkExposure returns a *ConfigError if other machines could reach an unauthenticated node, unless that was chosen and
// the cluster has a name.
func (s *settings) checkExposure(bind, advertise netip.Addr) error {
	switch {
	case !s.isUnauthenticated(), bind.IsLoopback() && advertise.IsLoopback():
		return nil
	case !s.Insecure:
		field, addr := "Bind", s.Bind
		if bind.IsLoopback() {
			field, addr = "Advertise", s.Advertise
		}
		return &ConfigError{Field: field, Err: &wiring.OpenError{Name: s.Name, Addr: addr, Keyed: s.keys != nil, Observer: s.Observer}}
	case s.isUnnamed && !s.Observer: // an observer connects no clusters
		return &ConfigError{Field: "Cluster", Err: errUnnamed}
	}
	return nil
}

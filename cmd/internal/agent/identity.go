package agent

import (
	"path/filepath"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
)

func (a *Agent) HasIdentity() bool { return a.cfg.Cluster.Security != nil }

func serial(id *identity.Identity) string { return id.Certificate().SerialNumber.Text(16) }

func (a *Agent) identity() *api.Identity {
	if !a.HasIdentity() {
		return nil
	}
	id := a.cfg.Cluster.Security.Identity
	cert := id.Certificate()
	dir, err := filepath.Abs(id.Dir()) // clients may have a different working directory
	if err != nil {
		dir = id.Dir()
	}
	out := &api.Identity{
		Dir: dir, Serial: serial(id), From: cert.NotBefore, Until: cert.NotAfter, Keys: a.cfg.Cluster.Security.Keys.IDs(),
		Trust: (*api.Trust)(friend.Of(a.parts).Status().Trust()),
	}
	if r := a.Cluster.Stats().Refusal; r.Node != "" {
		out.Refusal = &api.Refusal{Node: r.Node, Time: r.Time, Reason: r.Reason, Remedy: r.Remedy}
	}
	if _, peer, err := identity.PeerOf(cert); err == nil {
		out.Tags = peer.Tags
	}
	return out
}

func (a *Agent) insecure() bool { return !a.HasIdentity() && a.cfg.Cluster.Insecure }

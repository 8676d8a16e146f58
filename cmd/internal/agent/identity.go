package agent

import (
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/identity"
)

// expiryInterval is the interval between checks of the certificate's expiry.
const expiryInterval = 10 * time.Second

// warnings are how long before the end of its certificate an agent warns.
var warnings = [...]time.Duration{30 * 24 * time.Hour, 7 * 24 * time.Hour, 24 * time.Hour, 0}

// watchExpiry logs warnings as the node's certificate nears its expiry, until a.ctx ends.
func (a *Agent) watchExpiry() {
	tick := time.NewTicker(expiryInterval)
	defer tick.Stop()
	for warned := 0; ; {
		warned = a.warnOfExpiry(warned, time.Now())
		select {
		case <-tick.C:
		case <-a.ctx.Done():
			return
		}
	}
}

// warnOfExpiry logs a warning if more are due than were given, and returns how many are due.
func (a *Agent) warnOfExpiry(warned int, now time.Time) int {
	id := a.cfg.Cluster.Security.Identity
	until := id.Certificate().NotAfter
	due := dueWarnings(until.Sub(now))
	if due > warned {
		msg := "the certificate of this node ends soon; renew it with \"parley ca issue " + id.Name() + "\""
		if due == len(warnings) {
			msg = "the certificate of this node has expired, so others refuse it; renew it with \"parley ca issue " + id.Name() + "\""
		}
		a.log.Warn(msg, "until", until.UTC().Format(time.RFC3339), "identity", id.Dir())
	}
	return due
}

// dueWarnings is how many warnings belong to a certificate with so much time left.
func dueWarnings(left time.Duration) (n int) {
	for _, before := range warnings {
		if left <= before {
			n++
		}
	}
	return n
}

// HasIdentity reports whether the node's name is proven.
func (a *Agent) HasIdentity() bool { return a.cfg.Cluster.Security != nil }

func serial(id *identity.Identity) string { return id.Certificate().SerialNumber.Text(16) }

// identity describes the node's identity, or returns nil if it has none.
func (a *Agent) identity() *api.Identity {
	if !a.HasIdentity() {
		return nil
	}
	id := a.cfg.Cluster.Security.Identity
	cert := id.Certificate()
	dir, err := filepath.Abs(id.Dir()) // processes in other directories read it, too
	if err != nil {
		dir = id.Dir()
	}
	out := &api.Identity{
		Dir: dir, Serial: serial(id), From: cert.NotBefore, Until: cert.NotAfter, Keys: a.cfg.Cluster.Security.Keys.IDs(),
	}
	if r := a.Cluster.Stats().Refusal; r.Node != "" {
		out.Refusal = &api.Refusal{Node: r.Node, Time: r.Time, Reason: r.Reason, Remedy: r.Remedy}
	}
	if _, peer, err := identity.PeerOf(cert); err == nil {
		out.Tags = peer.Tags
	}
	return out
}

// insecure reports whether other machines can reach this node without authentication.
func (a *Agent) insecure() bool { return !a.HasIdentity() && checkClosed(a.cfg.Cluster) != nil }

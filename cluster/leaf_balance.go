package cluster

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file has the leaf's side of load balancing; see leaf_homebalancer.go.

// maxRedialWindow limits how long a home can ask its leaves to wait before they replace it.
const maxRedialWindow = 30 * time.Second

// rehomeRate limits how often a leaf changes homes, since each change costs a handshake and is reported to all
// members.
var rehomeRate = pace.Rate{Every: time.Minute, Burst: 2}

func (h *homes) handleFrame(hc *homeConn, kind byte, body []byte) error {
	n := h.node
	switch kind {
	case wire.FrameRehome:
		member, err := wire.ParseRehome(body)
		if err == nil {
			h.rehome(hc, member)
		}
		return err
	case wire.FrameRedialWindow:
		window, err := wire.ParseRedialWindow(body)
		n.mu.Lock()
		defer n.mu.Unlock()
		hc.redialWindow = min(window, maxRedialWindow)
		return err
	}
	return n.presence.handleFrame(hc, kind, body)
}

// rehome makes one attempt to replace one of this leaf's homes with the named member. It only opens the new connection,
// and needsHomes later closes the old one, so the leaf keeps its homes during the move.
func (h *homes) rehome(from *homeConn, member string) {
	n := h.node
	candidates := h.node.homeCandidates()
	i := slices.IndexFunc(candidates, func(r *roster.Record) bool { return r.Name == member && r.Alive() })
	if i < 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	t := h.dialStateOfLocked(candidates[i])
	isBusy := h.isMoving || len(h.conns) > h.wanted() || t.inProgress()
	if isBusy || h.isHomeLocked(member) || !n.limiter.Allow("rehome", rehomeRate) {
		return
	}
	for _, hc := range h.conns {
		hc.yields = hc == from
	}
	h.isMoving = n.spawn(func() {
		h.tryHome(n.ctx, candidates[i], t, true)
		n.mu.Lock()
		defer n.mu.Unlock()
		h.isMoving = false
	})
}

func (h *homes) delayRedial(late *homeConn) {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	h.delayRedialLocked(late)
}

// delayRedialLocked picks a random time at which to replace a lost home, so that its leaves do not all dial the other
// members simultaneously. The delay applies only while another home is responsive, and is never extended. Node.mu is
// held.
func (h *homes) delayRedialLocked(lost *homeConn) {
	if lost.redialWindow > 0 && time.Since(h.redialAt) > lost.redialWindow {
		h.redialAt = time.Now().Add(rand.N(lost.redialWindow))
	}
}

// RedialWindow returns the period over which leaves should spread their dials when all of them need to connect. It
// is zero on a member, in a small fleet, and without a home.
func (a nodeAPI) RedialWindow() (window time.Duration) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	for _, hc := range a.homes.conns {
		window = max(window, hc.redialWindow)
	}
	return window
}

// CheckUplink reports whether this node is a leaf with a home that answers its heartbeats in time. On a
// power-saving leaf, it also triggers a heartbeat, so that the next result is up to date.
func (a nodeAPI) CheckUplink() bool {
	a.mu.RLock()
	defer a.mu.RUnlock()
	a.homes.checkLocked()
	return slices.ContainsFunc(a.homes.conns, func(hc *homeConn) bool { return !hc.conn.IsLate() })
}

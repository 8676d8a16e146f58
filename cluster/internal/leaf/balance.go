package leaf

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// This file has the leaf's side of load balancing; package home has the other.

// rehomeRate limits how often a leaf changes homes, since each change costs a handshake and is reported to all
// members.
var rehomeRate = pace.Rate{Every: time.Minute, Burst: 2}

func (l *Leaf) handleFrame(hc *uplink, kind byte, body []byte) error {
	switch kind {
	case wire.FrameRehome:
		member, err := wire.ParseRehome(body)
		if err == nil {
			l.rehome(hc, member)
		}
		return err
	case wire.FrameRedialWindow:
		window, err := wire.ParseRedialWindow(body)
		l.Roster.Lock()
		defer l.Roster.Unlock()
		hc.RedialWindow = min(window, homeconn.MaxRedialWindow)
		return err
	}
	return l.Conns.Frames.Handle(hc.Home, kind, body)
}

// rehome makes one attempt to replace one of this leaf's homes with the named member. It only opens the new connection,
// and needsHomes later closes the old one, so the leaf keeps its homes during the move.
func (l *Leaf) rehome(from *uplink, member string) {
	candidates := l.Conns.Candidates()
	i := slices.IndexFunc(candidates, func(r *roster.Record) bool { return r.Name == member && r.Alive() })
	if i < 0 {
		return
	}
	l.Roster.Lock()
	defer l.Roster.Unlock()
	t := l.dialStateOfLocked(candidates[i])
	isBusy := l.isMoving || len(l.uplinks) > l.wanted() || t.inProgress()
	if isBusy || l.Conns.IsHomeLocked(member) || !l.Limiter.Allow("rehome", rehomeRate) {
		return
	}
	for _, hc := range l.uplinks {
		hc.yields = hc == from
	}
	l.isMoving = l.Go(func() {
		l.tryHome(l.Ctx, candidates[i], t, true)
		l.Roster.Lock()
		defer l.Roster.Unlock()
		l.isMoving = false
	})
}

func (l *Leaf) delayRedial(late *uplink) {
	l.Roster.Lock()
	defer l.Roster.Unlock()
	l.delayRedialLocked(late)
}

// delayRedialLocked picks a random time at which to replace a lost home, so that its leaves do not all dial the other
// members simultaneously. The delay applies only while another home is responsive, and is never extended.
func (l *Leaf) delayRedialLocked(lost *uplink) {
	if lost.RedialWindow > 0 && time.Since(l.redialAt) > lost.RedialWindow {
		l.redialAt = time.Now().Add(rand.N(lost.RedialWindow))
	}
}

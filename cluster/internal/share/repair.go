package share

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// settleTime is what a change on its way gets before a different digest counts.
	settleTime = 100 * time.Millisecond

	// repairBurst is the number of repairs that may follow each other at once. After that there is one an interval.
	repairBurst = 8

	// repairTime is the pause after a repair for each MiB that it took. The digests of a busy state nearly always differ.
	repairTime = 250 * time.Millisecond

	// futileRounds is the pause, in intervals, after a repair that will not make digests equal.
	futileRounds = 10
)

// rumour is a peer's digest, which may stand for news.
type rumour struct {
	peer   Peer
	digest uint64
}

// suggest names a peer to ask, in place of one that waits. Only compareRegularly calls it.
func (sh *Shared) suggest(r rumour) {
	select {
	case <-sh.source:
	default:
	}
	sh.source <- r
}

// keepEqual catches up, and then repairs the state until the sharing ends.
func (sh *Shared) keepEqual() {
	sh.catchUp()
	sh.repairUntil(nil)
}

// repairUntil follows rumours until stop is closed or the sharing ends. A repair that is under way is finished.
func (sh *Shared) repairUntil(stop <-chan struct{}) {
	rate := pace.Rate{Every: sh.sharer.interval, Burst: repairBurst}
	for {
		source := sh.source
		if sh.resting != nil {
			source = nil
		}
		select {
		case r := <-source:
			if sh.repairs.Allow("", rate) && await.Sleep(sh.ctx, settleTime) {
				sh.resting = time.After(sh.repair(r))
			}
		case <-sh.resting:
			sh.resting = nil
		case <-stop:
			return
		case <-sh.ctx.Done():
			return
		}
	}
}

// repair fetches what a peer has beyond this node, and returns the pause before the next repair.
func (sh *Shared) repair(r rumour) time.Duration {
	s := sh.sharer
	before, ok := sh.measure()
	if !ok || sh.includes(r.digest) {
		return 0
	}
	tell, err := sh.ask(sh.ctx, r.peer)
	s.count(&s.stats.Repairs, 1)
	s.count(&s.stats.RepairBytes, len(tell.Lacking))
	pause := repairTime * time.Duration(len(tell.Lacking)) >> 20
	if err != nil {
		s.log.Debug("cannot repair a shared state", "state", sh.name, "err", err)
		if len(tell.Lacking) > 0 { // the state has rejected it, and will do so again
			pause += futileRounds * s.interval
		}
		return pause
	}
	if len(tell.Lacking) == 0 {
		return 0
	}
	if sh.isErratic() {
		s.log.Warn("two snapshots of an unchanged shared state differ, so nodes keep fetching it; make Snapshot sort what it writes", "state", sh.name)
		return pause + futileRounds*s.interval
	}
	if after, ok := sh.measure(); ok && after.digest != before.digest {
		sh.nudge(after.digest)
	}
	return pause
}

// isErratic reports whether the state describes itself differently each time, as one does that ranges over a map.
func (sh *Shared) isErratic() bool {
	if !sh.callers.Enter() {
		return false
	}
	defer sh.callers.Leave()
	version := sh.currentVersion()
	last := sh.describe()
	for range 2 { // its owner may just have changed it, but hardly twice
		next := sh.describe()
		if bytes.Equal(next, last) {
			return false
		}
		last = next
	}
	return sh.currentVersion() == version
}

var (
	errNotShared = errors.New("it does not share the state")
	errTold      = errors.New("the answer has arrived")
)

// Ask merges what a peer has beyond this node. It returns that, or reports that the peer has the same state.
func (sh *Shared) Ask(ctx context.Context, peer Peer) (theirs []byte, same bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(sh.ctx, cancel)()
	tell, err := sh.ask(ctx, peer)
	if err != nil {
		return tell.Lacking, false, errors.Unwrap(err)
	}
	m, ok := sh.measure()
	if ok && m.digest != tell.Digest {
		sh.sharer.show(wire.Instance{Name: peer.Name, ID: peer.Instance}, []wire.Digest{{ID: sh.id, Sum: m.digest}}, false)
	}
	return tell.Lacking, ok && m.digest == tell.Digest, nil
}

// ask fetches and merges what a peer has beyond this node. After a failed merge it returns the answer too.
func (sh *Shared) ask(ctx context.Context, peer Peer) (wire.Tell, error) {
	tell, err := sh.fetch(ctx, peer)
	switch {
	case err != nil:
	case tell.Status == wire.TellNotShared:
		err = errNotShared
	case tell.Status == wire.TellBusy:
		err = errors.New("it is busy with the answers to other nodes")
	case tell.Status == wire.TellTooLarge:
		err = fmt.Errorf("its state has more than %d bytes", MaxMerged)
	case len(tell.Lacking) > 0:
		err = sh.merge(tell.Lacking, peer.Name)
	}
	if err != nil {
		return tell, fmt.Errorf("ask %s: %w", peer.Name, err)
	}
	sh.noteIncluded(tell.Digest)
	sh.noteMet()
	if m, ok := sh.measure(); ok && m.digest == tell.Digest {
		sh.noteEqual(m, peer.Writes)
	}
	return tell, nil
}

// fetch asks a peer over a connection of its own, so that changes do not wait behind the answer.
func (sh *Shared) fetch(ctx context.Context, peer Peer) (tell wire.Tell, err error) {
	var dialErr error
	if !IsReserved(sh.name) { // a revocation does not wait behind large states
		endTurn, err := sh.sharer.turns.take(ctx, peer)
		if err != nil {
			return tell, err
		}
		defer func() { endTurn(dialErr) }()
	}
	conn, err := sh.sharer.cluster.Dial(ctx, peer)
	if err != nil {
		if ctx.Err() == nil {
			dialErr = err
		}
		return tell, err
	}
	m, ok := sh.measure()
	if !ok {
		conn.Tether.Close()
		return tell, ErrClosed
	}
	c := &channel{Conn: conn, sharer: sh.sharer}
	ask := wire.Ask{State: sh.name, From: sh.sharer.self.ID, Others: sh.peers().writersBesides(peer.Instance), Digest: m.digest}
	c.send(sh.name, wire.NoteAsk, ask.Head(), m.summary)
	var answer []byte
	err = c.run(ctx, func(kind byte, body []byte) error {
		if kind != wire.NoteTell {
			return nil
		}
		answer = body
		return errTold
	})
	if err != errTold {
		return tell, cmp.Or(context.Cause(ctx), sh.sharer.cluster.Explain(err))
	}
	if err := conn.awaitPass(ctx, sh.name); err != nil {
		return tell, err
	}
	allowed, err := conn.Writes(sh.name)
	if err != nil {
		return tell, err
	}
	if !allowed {
		return tell, errors.New(`the policy has no "write" line for it`)
	}
	return wire.ParseTell(answer)
}

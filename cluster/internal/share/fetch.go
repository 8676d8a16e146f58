package share

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A fetch is an Ask and its Tell. It has a connection of its own, so that changes do not wait behind the answer.

var (
	errNotShared  = errors.New("it does not share the state")
	errAskedTwice = errors.New("it asks twice over one connection")
)

// Ask merges what a peer has beyond this node. It returns that, or reports that the peer has the same state.
func (sh *Shared) Ask(ctx context.Context, peer Peer) (theirs []byte, same bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(sh.ctx, cancel)()
	tell, err := sh.fetch(ctx, peer)
	if err != nil {
		return tell.Lacking, false, err
	}
	m, ok := sh.measure()
	if ok && m.digest != tell.Digest {
		sh.showTo(peer)
	}
	return tell.Lacking, ok && m.digest == tell.Digest, nil
}

// ask is fetch for a state's own goroutine. Its error names the peer.
func (sh *Shared) ask(peer Peer) (wire.Tell, error) {
	if err := sh.conflictWith(peer); err != nil {
		return wire.Tell{}, err
	}
	end, err := sh.beginFetch(peer.Instance)
	if err != nil {
		return wire.Tell{}, err
	}
	defer end()
	tell, err := sh.fetch(sh.ctx, peer)
	if err != nil {
		err = fmt.Errorf("ask %s: %w", peer.Name, err)
	}
	sh.noteConflict(peer, err)
	return tell, err
}

// beginFetch waits until nothing else is fetched from an instance. Otherwise a successor that is catching up would
// get the state a second time when it is offered.
func (sh *Shared) beginFetch(instance uint64) (end func(), err error) {
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !sh.changed.Await(&sh.mu, sh.ctx.Done(), nil, func() bool { return !sh.fetching[instance] }) {
		return nil, ErrClosed
	}
	sh.fetching[instance] = true
	return func() {
		sh.mu.Lock()
		defer sh.mu.Unlock()
		delete(sh.fetching, instance)
		sh.changed.Ring()
	}, nil
}

// fetch merges what a peer has beyond this node. After a failed merge it returns the answer too.
func (sh *Shared) fetch(ctx context.Context, peer Peer) (wire.Tell, error) {
	m, ok := sh.measure() // not during the turn, for which other states wait
	if !ok {
		return wire.Tell{}, ErrClosed
	}
	c, endTurn, err := sh.dial(ctx, &sh.sharer.fetchTurns, peer)
	if err != nil {
		return wire.Tell{}, err
	}
	sh.sendAsk(c, peer.Instance, m)
	answer, err := c.await(ctx, wire.NoteTell, nil)
	endTurn()
	if err != nil {
		return wire.Tell{}, err
	}
	return sh.takeTell(ctx, c, peer.Instance, answer)
}

// dial connects to a peer when it is the state's turn.
func (sh *Shared) dial(ctx context.Context, turns *turns, peer Peer) (c *channel, endTurn func(), err error) {
	end := func(error) {}
	if !IsReserved(sh.name) { // a revocation does not wait behind large states
		if end, err = turns.take(ctx, peer); err != nil {
			return nil, nil, err
		}
	}
	conn, err := sh.sharer.cluster.Dial(ctx, peer)
	switch {
	case err == nil:
		return &channel{Conn: conn, sharer: sh.sharer}, func() { end(nil) }, nil
	case ctx.Err() != nil: // that says nothing about the peer
		end(nil)
	default:
		end(err)
	}
	return nil, nil, err
}

func (sh *Shared) sendTerms(c *channel, counts []wire.Count) {
	c.send(sh.name, wire.NoteTerms, nil, wire.Terms{Kind: sh.traits.Kind, Counts: counts}.Append(nil))
}

func (sh *Shared) sendAsk(c *channel, teller uint64, m measurement) {
	ask := wire.Ask{State: sh.name, From: sh.sharer.self.ID, Others: sh.peers().writersBesides(teller), Digest: m.digest}
	c.askedAt = m.version
	sh.sendTerms(c, nil)
	c.send(sh.name, wire.NoteAsk, ask.Head(), m.summary)
}

// takeTell merges the answer to sendAsk.
func (sh *Shared) takeTell(ctx context.Context, c *channel, teller uint64, body []byte) (wire.Tell, error) {
	if err := c.checkWriter(ctx, sh.name); err != nil {
		return wire.Tell{}, err
	}
	tell, err := wire.ParseTell(body)
	if err != nil {
		return tell, err
	}
	if tell.Status == wire.TellNotShared && c.terms == nil {
		return tell, errNotShared
	}
	if err := sh.checkKind(c); err != nil {
		return tell, err
	}
	switch tell.Status {
	case wire.TellNotShared:
		return tell, errNotShared
	case wire.TellBusy:
		return tell, errors.New("it is busy with the answers to other nodes")
	case wire.TellTooLarge:
		return tell, fmt.Errorf("its state has more than %d bytes", MaxMerged)
	}
	if len(tell.Lacking) > 0 {
		if err := sh.merge(tell.Lacking, c.Peer); err != nil {
			return tell, err
		}
	}
	if c.terms != nil {
		sh.ledger.adopt(c.terms.Counts)
	}
	sh.noteIncluded(tell.Digest, c.askedAt)
	sh.noteMet()
	if m, ok := sh.measure(); ok && m.digest == tell.Digest {
		sh.noteEqual(m, teller)
	}
	return tell, nil
}

// parseRequest decodes the one Ask or offer that a peer may send over a connection.
func (c *channel) parseRequest(body []byte) (wire.Ask, error) {
	if c.hasRequest {
		return wire.Ask{}, errAskedTwice
	}
	c.hasRequest = true
	ask, err := wire.ParseAsk(body)
	if err == nil {
		_, err = c.Writes(ask.State) // all may read, while their certificate is valid
	}
	return ask, err
}

// answer queues the answer to an Ask. sh is nil if this node does not share the state.
func (c *channel) answer(sh *Shared, ask wire.Ask) {
	tell := wire.Tell{Status: wire.TellNotShared}
	if sh != nil {
		sh.sendTerms(c, sh.ledger.all()) // first, so that the Tell includes what they claim
		if sh.checkKind(c) == nil {
			tell = sh.tellWithinMemory(c, ask)
		}
	}
	c.send(ask.State, wire.NoteTell, tell.Head(), tell.Lacking)
}

func (sh *Shared) tellWithinMemory(c *channel, ask wire.Ask) wire.Tell {
	sh.telling.Lock() // or a crowd of joiners would make a snapshot each before any is counted
	defer sh.telling.Unlock()
	tell := sh.tell(ask)
	size := len(tell.Lacking)
	if size > MaxMerged {
		c.sharer.log.Warn("a shared state is too large to be sent; make it smaller", "state", sh.name, "size", size, "limit", MaxMerged)
		return wire.Tell{Status: wire.TellTooLarge}
	}
	if size > pieceSize && !c.reserveAnswer(size) {
		return wire.Tell{Status: wire.TellBusy}
	}
	return tell
}

// tell returns what an asker lacks. Status and digest are taken first, so that the bytes include what they claim.
func (sh *Shared) tell(ask wire.Ask) wire.Tell {
	tell := wire.Tell{Status: sh.statusFor(ask)}
	m, ok := sh.measure()
	if !ok || !sh.callers.Enter() {
		return wire.Tell{Status: wire.TellNotShared}
	}
	defer sh.callers.Leave()
	tell.Digest = m.digest
	switch {
	case ask.Digest == m.digest:
	case sh.differ != nil && len(ask.Summary) > 0:
		tell.Lacking = sh.differ.Diff(ask.Summary)
	default:
		tell.Lacking = sh.state.Snapshot()
	}
	return tell
}

package share

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A fetch is a request (Ask) and its response (Tell). It uses a separate connection, so that changes are not delayed
// behind the response.

var errNotShared = errors.New("the peer does not share the state")

type pendingFetch struct {
	state     *Shared
	version   uint64 // the state version that the Ask describes
	size      int    // bytes merged so far
	isSliced  bool
	rejection error // the first merge error
}

type fetched struct {
	wire.Tell
	size int // size of Lacking, plus any preceding slices
}

// Ask fetches and merges the data that a peer has and this node lacks. It returns that data, and whether both now
// have the same state.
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
		// This node has data that the peer lacks. Sending the digest makes the peer fetch it.
		sh.reportTo(peer)
	}
	return tell.Lacking, ok && m.digest == tell.Digest, nil
}

func (sh *Shared) ask(peer Peer) (fetched, error) {
	if err := sh.conflictWith(peer); err != nil {
		return fetched{}, err
	}
	end, err := sh.beginFetch(peer.Instance)
	if err != nil {
		return fetched{}, err
	}
	defer end()
	tell, err := sh.fetch(sh.ctx, peer)
	if err != nil {
		err = fmt.Errorf("ask %s: %w", peer.Name, err)
	}
	sh.noteConflict(peer, err)
	return tell, err
}

// beginFetch waits until no other fetch from the instance is in progress. Otherwise, if that instance hands the state
// over while this node is fetching it, the state would be transferred twice.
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
		sh.changed.Notify()
	}, nil
}

// fetch returns the response even if the merge fails.
func (sh *Shared) fetch(ctx context.Context, peer Peer) (fetched, error) {
	m, ok := sh.measure() // measure before dialing, so as not to hold a fetch slot meanwhile
	if !ok {
		return fetched{}, ErrClosed
	}
	c, release, err := sh.dial(ctx, &sh.sharer.fetchSlots, peer)
	if err != nil {
		return fetched{}, err
	}
	sh.sendAsk(c, peer.Instance, m)
	answer, err := c.await(ctx, wire.FrameTell, nil)
	release()
	if err != nil {
		return fetched{}, err
	}
	return sh.handleTell(ctx, c, peer.Instance, answer)
}

// maxFetches limits the concurrent fetches from one peer. Each fetch has its own connection, so a joining node with
// hundreds of states would otherwise exhaust the peer's handshake slots, which other nodes need too.
const maxFetches = 16

// dial connects to a peer once one of its maxFetches slots is free. If the dial fails, the dials waiting for a slot
// fail too, so that an unreachable peer costs all states only one dial timeout.
func (sh *Shared) dial(ctx context.Context, slots *await.KeyedSemaphore[uint64], peer Peer) (c *channel, release func(), err error) {
	end := func(error) {}
	if !IsReserved(sh.name) { // a revocation must not wait behind large states
		if end, err = slots.Acquire(ctx, peer.Instance, maxFetches); err != nil {
			return nil, nil, err
		}
	}
	conn, err := sh.sharer.cluster.Dial(ctx, peer)
	switch {
	case err == nil:
		return &channel{Conn: conn, sharer: sh.sharer}, func() { end(nil) }, nil
	case ctx.Err() != nil: // a cancellation is not the peer's fault
		end(nil)
	default:
		end(err)
	}
	return nil, nil, err
}

func (sh *Shared) sendTerms(c *channel, counts []wire.Count) {
	c.send(sh.name, wire.FrameTerms, nil, wire.Terms{Kind: sh.traits.Kind, Counts: counts}.Append(nil))
}

func (sh *Shared) sendAsk(c *channel, teller uint64, m measurement) {
	ask := wire.Ask{State: sh.name, From: sh.sharer.self.ID, Others: sh.peers().writersBesides(teller), Digest: m.digest}
	c.pending = &pendingFetch{state: sh, version: m.version}
	sh.sendTerms(c, nil)
	c.send(sh.name, wire.FrameAsk, ask.Head(), m.summary)
}

func (a *pendingFetch) merge(b []byte, peer string) {
	if len(b) > 0 {
		a.size += len(b)
		a.rejection = cmp.Or(a.rejection, a.state.merge(b, peer))
	}
}

func (c *channel) handleSlice(ctx context.Context, slice []byte) error {
	if c.pending.size > maxFrame {
		return fmt.Errorf("the response is larger than %d bytes", maxFrame)
	}
	if err := c.checkWriter(ctx, c.pending.state.name); err != nil {
		return err
	}
	if !c.pending.isSliced {
		c.pending.isSliced = true
		c.pending.state.slicedFetches.Add(1)
	}
	c.pending.merge(slice, c.Peer)
	return nil
}

func (c *channel) endFetch() {
	if c.pending != nil && c.pending.isSliced {
		c.pending.state.slicedFetches.Add(-1)
	}
}

// isFilling reports whether a new state is still receiving its initial copy. It sends no reports during that time, or
// peers would fetch the partial copy back.
func (sh *Shared) isFilling() bool { return sh.slicedFetches.Load() > 0 && !sh.isSynced() }

func (sh *Shared) handleTell(ctx context.Context, c *channel, teller uint64, body []byte) (fetched, error) {
	if err := c.checkWriter(ctx, sh.name); err != nil {
		return fetched{}, err
	}
	parsed, err := wire.ParseTell(body)
	tell := fetched{parsed, c.pending.size + len(parsed.Lacking)}
	if err != nil {
		return tell, err
	}
	if tell.Status == wire.TellNotShared && c.terms == nil {
		// A peer that does not share the state has no terms to check.
		return tell, errNotShared
	}
	if err := sh.checkKind(c); err != nil {
		return tell, err
	}
	switch tell.Status {
	case wire.TellNotShared:
		return tell, errNotShared
	case wire.TellBusy:
		return tell, errors.New("the peer is busy with other transfers")
	case wire.TellTooLarge:
		return tell, fmt.Errorf("the peer's state is larger than %d bytes", MaxMerged)
	}
	c.pending.merge(tell.Lacking, c.Peer)
	if err := c.pending.rejection; err != nil {
		return tell, err
	}
	sh.ledger.adopt(c.terms.Counts)
	sh.noteIncluded(tell.Digest, c.pending.version)
	sh.noteMet()
	if m, ok := sh.measure(); ok && m.digest == tell.Digest {
		sh.noteEqual(m, teller)
	}
	return tell, nil
}

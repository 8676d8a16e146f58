package share

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A fetch is an Ask and its Tell. It has a connection of its own, so that changes do not wait behind the answer.

var errNotShared = errors.New("the peer does not share the state")

// pendingFetch is a fetch that waits for its Tell.
type pendingFetch struct {
	state     *Shared
	version   uint64 // that the Ask describes
	size      int    // of what has been merged
	isSliced  bool
	rejection error // the first error of a merge
}

// fetched is the result of a fetch.
type fetched struct {
	wire.Tell
	size int // of Lacking, and of the slices before it
}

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
		// This node has something that the peer lacks. The digest makes the peer fetch it.
		sh.reportTo(peer)
	}
	return tell.Lacking, ok && m.digest == tell.Digest, nil
}

// ask is fetch for a state's own goroutine. Its error names the peer.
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
		sh.changed.Notify()
	}, nil
}

// fetch merges what a peer has beyond this node. After a failed merge it returns the answer too.
func (sh *Shared) fetch(ctx context.Context, peer Peer) (fetched, error) {
	m, ok := sh.measure() // not during the turn, for which other states wait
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

// maxFetches bounds the fetches from one peer. Each state has a connection of its own for that, and a joiner with
// hundreds of states would use up the handshakes that the peer allows, also those of other nodes.
const maxFetches = 16

// dial connects to a peer once one of its maxFetches slots is free. If the dial fails, the dials that wait for a slot
// fail too, so an unreachable peer costs all states together the time of one dial.
func (sh *Shared) dial(ctx context.Context, slots *await.KeyedSemaphore[uint64], peer Peer) (c *channel, release func(), err error) {
	end := func(error) {}
	if !IsReserved(sh.name) { // a revocation does not wait behind large states
		if end, err = slots.Acquire(ctx, peer.Instance, maxFetches); err != nil {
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
	c.send(sh.name, wire.FrameTerms, nil, wire.Terms{Kind: sh.traits.Kind, Counts: counts}.Append(nil))
}

func (sh *Shared) sendAsk(c *channel, teller uint64, m measurement) {
	ask := wire.Ask{State: sh.name, From: sh.sharer.self.ID, Others: sh.peers().writersBesides(teller), Digest: m.digest}
	c.pending = &pendingFetch{state: sh, version: m.version}
	sh.sendTerms(c, nil)
	c.send(sh.name, wire.FrameAsk, ask.Head(), m.summary)
}

// merge goes on after a rejection, as a map does within one slice.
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

// endFetch follows the end of a channel.
func (c *channel) endFetch() {
	if c.pending != nil && c.pending.isSliced {
		c.pending.state.slicedFetches.Add(-1)
	}
}

// isFilling reports whether a new state is amid its first copy. It then shows nothing, or peers would fetch that part back.
func (sh *Shared) isFilling() bool { return sh.slicedFetches.Load() > 0 && !sh.isSynced() }

// handleTell merges the answer to sendAsk.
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
		// A peer without the state sends no terms, which checkKind could take for other options.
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
	if c.terms != nil {
		sh.ledger.adopt(c.terms.Counts)
	}
	sh.noteIncluded(tell.Digest, c.pending.version)
	sh.noteMet()
	if m, ok := sh.measure(); ok && m.digest == tell.Digest {
		sh.noteEqual(m, teller)
	}
	return tell, nil
}

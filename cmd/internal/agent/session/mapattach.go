package session

import (
	"cmp"
	"context"
	"iter"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// Flow control of a list or watch: after every entryStep bytes, an entry carries a seq that the client must answer.
// At most entrySteps of those may be unanswered.
const (
	entryStep  = 256 << 10
	entrySteps = 4
)

// maxGrace limits how long a resumed watch waits for other nodes to dial this one. It covers the redial interval of
// every cluster.Profile.
const maxGrace = 30 * time.Second

func (s *session) attachMap(f *frame.FromClient) error {
	if !s.greeted || f.Ref.IsZero() {
		return usage("a frame of type %s requires a ref, and a connection that started with hello", f.Type)
	}
	u, err := s.checkMapUse(f)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	isHold := f.Type == frame.TypeMapHold
	a := &attachment{session: s, ref: f.Ref, cancel: cancel, hasOwnLimit: isHold}
	if !isHold {
		a.entries = &entryWindow{opened: make(chan struct{}, 1)}
	}
	if err := s.attachments.add(a); err != nil {
		cancel(nil)
		return err
	}
	stop := u.AfterRemoval(cancel)
	end := func(err error) {
		defer s.work.done()
		stop()
		cancel(nil)
		a.finish(err)
	}
	const waitingBytes = 1 << 10 // overhead of the attachment and its contexts
	s.awaitMap(ctx, u, waitingBytes+len(u.key)+len(u.prefix)+len(u.value), func(state api.MapState, err error) {
		switch {
		case err != nil:
			end(err)
		case isHold:
			a.hold(ctx, u, state, end)
		default:
			a.announceMap(state)
			go func() { end(a.sendEntries(ctx, u)) }() // stopped by ctx; counted in s.work
		}
	})
	return nil
}

func (a *attachment) announceMap(state api.MapState) {
	node, _ := a.Agent.Self()
	a.isAnnounced.Store(true)
	a.send(frame.FromAgent{Type: frame.TypeAttached, Ref: a.ref, Node: node, Sync: state.Sync, Warning: state.Warning})
}

// hold sets the key until ctx is done. It uses no goroutine while it waits, so a client can hold a key for each of
// its users.
func (a *attachment) hold(ctx context.Context, u *mapUse, state api.MapState, end func(error)) {
	release, err := u.Hold(u.key, u.value)
	if err != nil {
		end(err)
		return
	}
	a.announceMap(state)
	context.AfterFunc(ctx, func() {
		release()
		end(context.Cause(ctx))
	})
}

func (a *attachment) sendEntries(ctx context.Context, u *mapUse) error {
	for e, err := range u.entries(ctx) {
		if err == nil {
			err = a.putEntry(ctx, u, e)
		}
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
	return nil
}

func (u *mapUse) entries(ctx context.Context) iter.Seq2[api.MapEntry, error] {
	switch {
	case u.kind == frame.TypeMapList:
		return u.List(ctx, u.prefix)
	case u.isAgain: // the default grace of 15 s covers the 10 s that LAN nodes may take to redial
		return u.WatchAgain(ctx, u.prefix, 3*min(u.timeout, maxGrace/3))
	}
	return u.Watch(ctx, u.prefix)
}

func (a *attachment) putEntry(ctx context.Context, u *mapUse, e api.MapEntry) error {
	if e.Ready {
		a.send(frame.FromAgent{Type: frame.TypeReady, Ref: a.ref})
		return nil
	}
	f := frame.FromAgent{Type: frame.TypeEntry, Ref: a.ref, Key: &e.Key, Deleted: e.Value == nil, Error: a.checkValue(e.Key, e.Value)}
	if f.Error != nil {
		e.Value = nil
	}
	f.Seq = a.entries.add(len(e.Key) + len(e.Value) + frame.Overhead)
	for !a.offerValue(ctx, &f, e.Value) {
		if err := u.AwaitClient(ctx, a.awaitValueSpace); err != nil {
			return err
		}
	}
	if a.entries.isFull() {
		return u.AwaitClient(ctx, a.entries.await)
	}
	return nil
}

// entryWindow limits the entries that have been sent to a client but not yet consumed by its program.
type entryWindow struct {
	answers atomic.Uint64
	opened  chan struct{} // signalled after an answer; buffered

	// Only the sending goroutine uses these.
	seq   uint64 // last seq sent
	bytes int    // bytes sent since that seq
}

// add counts an entry, and returns its seq, or 0 if it needs no answer.
func (w *entryWindow) add(size int) uint64 {
	w.bytes += size
	if w.bytes < entryStep {
		return 0
	}
	w.bytes = 0
	w.seq++
	return w.seq
}

func (w *entryWindow) noteAnswer() {
	w.answers.Add(1)
	notify(w.opened)
}

func (w *entryWindow) isFull() bool { return w.seq >= w.answers.Load()+entrySteps }

func (w *entryWindow) await(ctx context.Context) error {
	for w.isFull() {
		select {
		case <-w.opened:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

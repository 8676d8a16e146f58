package session

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/frame"
)

// The window of a list or watch: an entry has a seq after each entryStep bytes, and entrySteps may be unanswered.
const (
	entryStep  = 256 << 10
	entrySteps = 4
)

// attachMap begins a list, watch or hold.
func (s *session) attachMap(f *frame.Client) error {
	if !s.greeted || f.Ref.IsZero() {
		return usage("a frame of type %s needs a ref, and a connection that has begun with hello", f.Type)
	}
	u, err := s.checkMapUse(f)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	a := &attachment{session: s, ref: f.Ref, cancel: cancel, isHold: f.Type == frame.TypeMapHold}
	if !a.isHold {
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
	const waitingBytes = 1 << 10 // of the attachment and its contexts
	s.awaitMap(ctx, u, waitingBytes+len(u.key)+len(u.prefix)+len(u.value), func(state api.MapState, err error) {
		switch {
		case err != nil:
			end(err)
		case a.isHold:
			a.hold(ctx, u, state, end)
		default:
			a.announceMap(state)
			go func() { end(a.sendEntries(ctx, u)) }() // ends with ctx, as a piece of the session's work
		}
	})
	return nil
}

func (a *attachment) announceMap(state api.MapState) {
	node, _ := a.Agent.Self()
	a.isAnnounced.Store(true)
	a.send(frame.Agent{Type: frame.TypeAttached, Ref: a.ref, Node: node, Sync: state.Sync, Warning: state.Warning})
}

// hold sets the key until ctx ends. It needs no goroutine meanwhile, so a client can hold a key for each of its users.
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

// sendEntries runs a list or watch. It returns nil after the last key of a list.
func (a *attachment) sendEntries(ctx context.Context, u *mapUse) error {
	entries := u.List
	if u.kind == frame.TypeMapWatch {
		entries = u.Watch
	}
	for e, err := range entries(ctx, u.prefix) {
		switch {
		case err != nil:
			return err
		case e.Ready:
			a.send(frame.Agent{Type: frame.TypeReady, Ref: a.ref})
		case !a.putEntry(ctx, u, e.Key, e.Value) || !a.entries.await(ctx):
			return cmp.Or(context.Cause(ctx), errOutputClosed)
		}
	}
	return nil
}

// putEntry queues an entry. It keeps no value while it waits for the client to read, and takes the latest afterwards.
func (a *attachment) putEntry(ctx context.Context, u *mapUse, key string, value []byte) bool {
	for !a.offerEntry(ctx, key, value) {
		if !a.awaitValueRoom(ctx) {
			return false
		}
		value = u.Get(key)
		if value == nil && u.kind == frame.TypeMapList {
			break
		}
	}
	return true
}

func (a *attachment) offerEntry(ctx context.Context, key string, value []byte) bool {
	f := frame.Agent{Type: frame.TypeEntry, Ref: a.ref, Key: &key, Deleted: value == nil, Error: a.checkValue(key, value)}
	if f.Error != nil {
		value = nil
	}
	size := len(key) + len(value) + frame.Overhead
	f.Seq = a.entries.seqFor(size)
	if !a.offerValue(ctx, &f, value) {
		return false
	}
	a.entries.noteSent(size)
	return true
}

// entryWindow bounds the entries that a client has read and its program has not taken.
type entryWindow struct {
	answers atomic.Uint64
	opened  chan struct{} // has an element after an answer; buffered

	// Only the sending goroutine uses these.
	seq   uint64 // the latest
	bytes int    // since then
}

// seqFor returns the seq for the next entry, or 0 if it has none.
func (w *entryWindow) seqFor(size int) uint64 {
	if w.bytes+size < entryStep {
		return 0
	}
	return w.seq + 1
}

func (w *entryWindow) noteSent(size int) {
	w.bytes += size
	if w.bytes >= entryStep {
		w.seq++
		w.bytes = 0
	}
}

func (w *entryWindow) noteAnswer() {
	w.answers.Add(1)
	notify(w.opened)
}

// await waits until another entry may be sent. It reports false if ctx ends first.
func (w *entryWindow) await(ctx context.Context) bool {
	for w.seq >= w.answers.Load()+entrySteps {
		select {
		case <-w.opened:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

package presence

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

// A member keeps a control connection to each live home, to learn about the home's leaves and to send them user
// messages.

// homeWatch is the task that keeps a member connected to one home. The roster's lock guards it.
type homeWatch struct {
	stop   context.CancelFunc
	conn   *homeconn.Home // nil while disconnected
	failed bool           // at least one attempt has failed or disconnected
}

func (t *Tracker) updateWatchLocked(r *roster.Record) {
	w := t.watches[r.Key]
	wanted := r.Alive() && r.Home && r.Signed() && r.Key != t.Key && !t.Roster.IsLeaf()
	switch {
	case wanted && w == nil:
		ctx, stop := context.WithCancel(t.Ctx)
		w = &homeWatch{stop: stop}
		t.watches[r.Key] = w
		t.Go(func() { t.watchHome(ctx, r.Key, w) })
	case !wanted && w != nil:
		w.stop()
		delete(t.watches, r.Key)
	}
}

func (t *Tracker) watchHome(ctx context.Context, key string, w *homeWatch) {
	backoff := await.Backoff{Min: 100 * time.Millisecond, Max: t.Clock.Heartbeat}
	for {
		begun := time.Now()
		err := t.connectAsWatcher(ctx, key, w)
		t.Roster.Lock()
		w.failed = true
		t.conns.Changed.Notify()
		t.Roster.Unlock()
		t.Log.Debug("stopped watching a home", "peer", key, "err", err)
		if time.Since(begun) > 4*t.Clock.Heartbeat {
			// The connection has worked for a while, so this is a new failure.
			backoff.Reset()
		}
		if !await.Sleep(ctx, backoff.Next()-time.Since(begun)) {
			return
		}
	}
}

func (t *Tracker) connectAsWatcher(ctx context.Context, key string, w *homeWatch) error {
	home := t.Roster.Record(key)
	if home == nil || !t.Roster.MayBeHome(home) {
		await.Sleep(ctx, part.ReloadInterval) // wait for a policy change
		return errors.New("the policy does not let the member be a home")
	}
	hc, err := t.dialer.WatchHome(ctx, home)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, hc.Close)()

	t.Roster.Lock()
	if ctx.Err() == nil { // otherwise this node may have become a leaf, which would take the connection for its own
		w.conn = hc
		t.conns.AddLocked(hc)
		t.feeds[hc].referrals = make(map[string][]string)
	}
	t.Roster.Unlock()

	hc.Send(wire.FrameFollow, nil)
	err = hc.Run(control.Handler{
		Frame: func(kind byte, body []byte) error { return t.conns.Frames.Handle(hc, kind, body) },
		Late:  func() {},
	})

	t.Roster.Lock()
	defer t.Roster.Unlock()
	w.conn = nil
	t.conns.DropLocked(hc)
	return err
}

// IsConnectingLocked reports whether the first attempt to watch some home is still in progress.
func (t *Tracker) IsConnectingLocked() bool {
	for _, w := range t.watches {
		if !w.failed && w.conn == nil {
			return true
		}
	}
	return false
}

// MissesLeavesLocked reports whether this observer may be missing a selected leaf because none of that leaf's homes
// responds. If name is not empty, only the leaf with that name counts.
func (t *Tracker) MissesLeavesLocked(name string) bool {
	responding := make(map[string]bool)
	for _, hc := range t.conns.Homes {
		if !hc.IsLate() || hc.Listed && !hc.Behind.Load() {
			responding[hc.Name] = true
		}
	}
	responds := func(home string) bool { return responding[home] }
	for _, f := range t.feeds {
		for key, homes := range f.referrals {
			if !slices.ContainsFunc(homes, responds) && !t.Table.Get(key).Alive() && (name == "" || name == roster.NameOf(key)) {
				return true
			}
		}
	}
	if len(responding) > 0 || t.IsConnectingLocked() {
		return false
	}
	// No home responds, and any of them could be the only home of some leaf.
	for key := range t.watches {
		if home := t.Table.Get(key); home != nil && t.Roster.MayBeHome(home) {
			return true
		}
	}
	return false
}

// AwaitWatches completes a join by waiting until the homes have sent their leaves. It waits only briefly for an
// unresponsive home, since a leaf normally has another.
func (t *Tracker) AwaitWatches(ctx context.Context) {
	limit := t.Clock.JoinGrace
	begun := time.Now()
	for {
		t.Roster.RLock()
		changed := t.conns.Changed.Next()
		waiting := false
		for _, w := range t.watches {
			if !w.failed && (w.conn == nil || !w.conn.Listed) {
				waiting = true
			}
		}
		t.Roster.RUnlock()
		if !waiting {
			return
		}
		select {
		case <-changed:
		case <-time.After(max(limit, 6*mlnet.RoundTripOf(ctx)) - time.Since(begun)):
			return
		case <-ctx.Done():
			return
		}
	}
}

// WatchesAnyLocked reports whether this member or observer knows of a live home.
func (t *Tracker) WatchesAnyLocked() bool { return len(t.watches) > 0 }

// WatchedLocked returns the connection on which this node watches the home with the given key, or nil.
func (t *Tracker) WatchedLocked(key string) *homeconn.Home {
	if w := t.watches[key]; w != nil {
		return w.conn
	}
	return nil
}

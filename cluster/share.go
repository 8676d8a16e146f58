package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/codec"
)

// MaxState limits a shared state, in bytes of its snapshot.
const MaxState = share.MaxState

var (
	// ErrShared means that the node already shares a state of that name.
	ErrShared = share.ErrShared

	// ErrMayNotWrite means that this node's policy has no "write" line for this node and the state.
	ErrMayNotWrite = share.ErrMayNotWrite

	// ErrOtherOptions means that another node holds a map of that name with other options, or is of a release that
	// has none. The two copies stay apart.
	ErrOtherOptions = share.ErrOtherOptions
)

// State is data that nodes keep equal by merging what the others have; see [Node.Share].
//
// The node calls it from several goroutines. It must not call the [Shared] or end the node.
type State interface {
	// Snapshot returns the whole state. Equal states must give equal bytes, unless the state is a [Differ].
	Snapshot() []byte

	// Merge adds a snapshot or a change to the state, and may keep the slice. The same bytes may come twice, and in
	// any order: the result must not depend on that.
	Merge(b []byte) error
}

// Differ is a [State] that can tell what another node lacks. A node that has missed a change then fetches only that,
// and not a snapshot. It pays from about a megabyte.
type Differ interface {
	State

	// Summary describes the state in a few kilobytes at most. Equal states must give equal bytes, and only those.
	Summary() []byte

	// Diff returns what a state with that summary must merge to include this one. The summary is a peer's, and
	// may be malformed.
	Diff(summary []byte) []byte
}

// Shared is a state that a node shares. Its methods are safe for concurrent use.
type Shared struct {
	node   *Node
	name   string
	state  *share.Shared
	closed atomic.Bool
}

// Share keeps state equal to those that other nodes share under the same name, until [Shared.Close] or the node's
// end. A name has 1 to 63 bytes of a-z A-Z 0-9 . _ - /. [ShareMap] has a state that is ready to use.
//
// The states are eventually consistent. Each node reads and writes its own, also while it is cut off, and nodes that
// reach each other become equal. So a shared state is no lock, and cannot give a job to exactly one node.
//
// Parley keeps such a state only in memory. It lasts while a node that may write it runs; [Node.Leave] hands it over.
//
// Errors: [*codec.NameError], [ErrShared], [ErrClosed], or [*codec.LimitError] above [MaxState] and if tags leave no
// room for the 28 bytes that a node's first state takes in its metadata.
func (n *Node) Share(name string, state State) (*Shared, error) {
	return n.share(name, state, share.Traits{})
}

func (n *Node) share(name string, state State, traits share.Traits) (*Shared, error) {
	if err := codec.ValidService(name); err != nil {
		return nil, fmt.Errorf("cluster: share: %w", err)
	}
	s := &Shared{node: n, name: name}
	var err error
	if s.state, err = n.sharing.Add(name, state, traits); err != nil {
		return nil, s.explain("share", err)
	}
	if err := n.sharing.announce("share " + name); err != nil {
		s.state.Close()
		return nil, err
	}
	return s, nil
}

func (n *Node) openMap(name string, options MapOptions) (*openMap, error) {
	if err := codec.ValidService(name); err != nil {
		return nil, fmt.Errorf("cluster: share: %w", err)
	}
	if err := options.check(); err != nil {
		return nil, fmt.Errorf("cluster: share %s: %w", name, err)
	}
	// The name is taken from before the file is read until after its last write, which is longer than it is shared.
	if _, taken := n.mapNames.LoadOrStore(name, true); taken {
		return nil, fmt.Errorf("cluster: share %s: %w", name, ErrShared)
	}
	release := sync.OnceFunc(func() { n.mapNames.Delete(name) })

	m := &openMap{node: n, name: name}
	kind, err := m.makeReplica(options)
	if err != nil {
		release()
		return nil, fmt.Errorf("cluster: share %s: %w", name, err)
	}
	traits := share.Traits{
		Kind: kind, Transient: options.Owned, Outlasts: true,
		Identify: m.replica.Identify, Slices: m.replica.Slices, Size: m.replica.Size,
	}
	if m.file != nil {
		traits.Save = m.file.Save
	}
	traits.Run = func(ctx context.Context, sh *share.Shared) {
		defer release()
		m.run(ctx, sh)
	}
	m.shared, err = n.share(name, m.replica, traits)
	if err != nil {
		release()
		return nil, err
	}
	return m, nil
}

// Send merges a change into this node's state, and sends it to the other nodes. It does not wait for them, but
// [Node.Leave] does. The caller must not modify change afterwards.
//
// Errors, after which nothing is sent:
//   - That of the state's Merge.
//   - [*codec.LimitError] if snapshot and change together exceed [MaxState].
//   - [ErrMayNotWrite], [ErrClosed].
func (s *Shared) Send(change []byte) error {
	return s.explain("change", s.state.Send(change))
}

// Synced waits until the node has joined, and has merged the state of a node that had caught up itself. Where none
// has, as in a new cluster, the nodes merge each other's. A node that finds no other has nothing to wait for, unless
// it may not write: it then waits for one that may.
//
// The seeds of [Config.RetryJoin] get one attempt first. A node without those or [Config.Hidden] counts as joined
// until it calls [Node.Join].
//
// Errors: [ErrClosed], [ErrOtherOptions], or the cause of ctx together with what was missing.
func (s *Shared) Synced(ctx context.Context) error {
	return s.explain("sync", s.state.Synced(ctx))
}

// CaughtUp tells the two successes of [Shared.Synced] apart. It reports true if this node has caught up with another,
// and false if it has found nobody: it is the first, or its seeds are down. It turns true when the node meets the others.
func (s *Shared) CaughtUp() bool { return s.state.CaughtUp() }

// Close ends the sharing at this node, and waits for the calls of the state. The other nodes keep theirs, and
// get what they lack in the background; [Node.Leave] waits for that. Calling it again is no error.
func (s *Shared) Close() error {
	s.closed.Store(true)
	s.state.Close()
	_ = s.node.sharing.announce("") // a node that has stopped has nothing to withdraw
	return nil
}

// explain words an error of package share. It returns nil for nil.
func (s *Shared) explain(verb string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, share.ErrClosed) && s.closed.Load():
		return fmt.Errorf("cluster: %s %s: %w", verb, s.name, stateClosedError{})
	case errors.Is(err, share.ErrClosed):
		return s.node.closedError(verb + " " + s.name)
	}
	return fmt.Errorf("cluster: %s %s: %w", verb, s.name, err)
}

// stateClosedError is ErrClosed after Shared.Close.
type stateClosedError struct{}

func (stateClosedError) Error() string { return "this node no longer shares the state" }
func (stateClosedError) Unwrap() error { return ErrClosed }

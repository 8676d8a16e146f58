package charter

import (
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// Store holds the [State] of one identity and that node's own certificate. A trust.Manager merges what it learns from
// peers into the Store, which then updates the identity through [Owner]. A Store is safe for concurrent use.
//
// When a method returns, its change is in effect. Except for the use of an invitation (see [Store.Issue]), saving is
// best effort: a failed write is reported only by [Store.Problems], and other nodes' renewals wait for the next write
// (store_files.go).
type Store struct {
	Owner
	renewals

	state   atomic.Pointer[State]
	own     atomic.Pointer[NodeCert]
	changed await.Notifier

	mu           sync.Mutex // serializes changes; never held while calling Owner
	self         Self
	seeds        []string
	introduction *SignedCharter
	files        storeFiles
}

// Self is the node's own identity, as loaded from its directory.
type Self struct {
	Cluster string
	Name    string
	Key     crypto.Signer
	Anchors []*x509.Certificate
}

func NewStore(owner Owner, dir string, self Self) *Store {
	h := &Store{Owner: owner, self: self}
	h.files.init(dir)
	h.state.Store(NewState(self.Cluster, self.Anchors))
	h.readFilesLocked()
	return h
}

func (h *Store) State() *State { return h.state.Load() }

func (h *Store) NodeCert() *NodeCert { return h.own.Load() }

func (h *Store) nodeCertBytes() []byte {
	if own := h.NodeCert(); own != nil {
		return own.Bytes()
	}
	return nil
}

func (h *Store) Changed() <-chan struct{} { return h.changed.Next() }

func (h *Store) Seeds() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.seeds)
}

// RestoreSeeds uses the seeds of the identity's own invitation if the stored ones have been lost.
func (h *Store) RestoreSeeds(i Invitation) {
	h.change(func() {
		if len(h.seeds) == 0 && len(i.Seeds) > 0 {
			h.seeds = slices.Clone(i.Seeds)
			h.files.stored = checkpoint{} // force a write, because the file lacks the seeds
		}
	})
}

// Introduction returns the edition that the node may show to an unknown peer. Only a rebuilt node has one; see
// [Editor.Introduce].
func (h *Store) Introduction() (b Bundle) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.introduction != nil {
		b.Editions = []SignedCharter{*h.introduction}
	}
	return b
}

// change runs f under the lock, writes the files if a write is due, and then calls Owner.Apply. It calls Apply even if
// f changed nothing, because a concurrent caller may have made the same change without having applied it yet.
func (h *Store) change(f func()) {
	h.mu.Lock()
	state, own := h.State(), h.NodeCert()
	f()
	changed := state != h.State() || own != h.NodeCert()
	h.writeIfDueLocked()
	h.mu.Unlock()
	h.Apply()
	if changed {
		h.changed.Notify()
	}
}

func (h *Store) Merge(b Bundle) (added Bundle, err error) {
	h.change(func() { added, err = h.mergeLocked(b, fromUntrusted) })
	return added, err
}

func (h *Store) mergeLocked(b Bundle, from provenance) (Bundle, error) {
	before := h.State()
	next, added, err := before.merge(b, from)
	h.state.Store(next)
	if next.register.size > before.register.size {
		h.files.recent.add(added.NodeCerts)
	}
	return added, err
}

// Issue calls [State.Issue] with the node's key. It registers the certificate atomically, so that no other machine
// can use the same invitation in between. If the use of a single-use invitation cannot be saved, Issue fails and the
// invitation remains unused.
func (h *Store) Issue(presented *NodeCert) (p *NodeCert, added Bundle, err error) {
	h.change(func() {
		h.readFilesLocked() // another process may have written newer state
		s := h.State()
		if p, err = s.Issue(presented, h.self.Key, time.Now()); err != nil {
			return
		}
		entry := Bundle{NodeCerts: [][]byte{p.Bytes()}}
		if s.isFirstUse(presented) {
			added, err = h.saveAndMergeLocked(entry)
		} else {
			added, err = h.mergeLocked(entry, fromUntrusted)
		}
	})
	if err != nil {
		return nil, Bundle{}, err
	}
	return p, added, nil
}

// saveAndMergeLocked merges a register entry only after it is on disk, because peers can obtain the entry, and its node
// counts as a member, as soon as it is in the state.
func (h *Store) saveAndMergeLocked(entry Bundle) (Bundle, error) {
	next, added, err := h.State().merge(entry, fromUntrusted)
	if err != nil {
		return Bundle{}, err
	}
	h.files.recent.add(added.NodeCerts)
	h.writeLocked(next)
	if err := h.files.unstored; err != nil {
		h.files.stored, h.files.recent = checkpoint{}, recentCerts{} // the next write is complete, and omits the entry
		return Bundle{}, fmt.Errorf("it cannot save the use of the invitation, which remains valid (%w); free disk space there or give it a writable data directory, and try again", err)
	}
	h.state.Store(next)
	return added, nil
}

// Use makes p, which this node requested, the node's certificate. The Store never takes its certificate from the
// register, because any issuer could then impose a bad one.
func (h *Store) Use(p *NodeCert) (err error) {
	h.change(func() {
		if !h.isOwn(p) {
			err = errors.New("it is for a different name or key")
		} else if _, err = h.State().Check(p); err == nil {
			h.own.Store(p)
		}
	})
	return err
}

func (h *Store) isOwn(p *NodeCert) bool {
	return p.Name == h.self.Name && p.Key.Equal(KeyOf(h.self.Key.Public()))
}

func (h *Store) Reload(self Self) {
	h.change(func() {
		old := h.State()
		h.self = self
		if own := h.NodeCert(); own != nil && !h.isOwn(own) {
			h.own.Store(nil)
		}
		if !slices.EqualFunc(old.anchors, self.Anchors, (*x509.Certificate).Equal) {
			fresh := NewState(self.Cluster, self.Anchors)
			fresh.restrictions = old.restrictions + 1
			fresh, _, _ = fresh.merge(old.MissingFrom(nil), fromOwnFile) // drops editions whose CAs are no longer trusted
			h.state.Store(fresh)
			clear(h.files.seen)
		}
		h.readFilesLocked()
	})
}

// Export returns the state and the node's certificate, without secrets, for another process with the same identity.
// It returns nil if there is no charter.
func (h *Store) Export() []byte {
	if !h.State().Exists() {
		return nil
	}
	return Stored{Bundle: h.State().MissingFrom(nil).Public(), NodeCert: h.nodeCertBytes()}.Encode()
}

// Import merges the result of Export. Unless exported is empty, the Store then leaves writing the files to the
// exporting process.
func (h *Store) Import(exported []byte) (err error) {
	if len(exported) > 0 {
		h.change(func() {
			h.files.imported = true
			_, err = h.mergeFileLocked(exported, fromOwnFile)
		})
	}
	return err
}

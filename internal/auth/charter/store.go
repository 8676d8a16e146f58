package charter

import (
	"crypto"
	"crypto/x509"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// Store holds the [State] of one identity and that node's own certificate. A trust.Manager merges what it learns from
// peers into the Store, which then updates the identity through [Owner]. When a method returns, its change is in effect
// and persisted (store_files.go). A Store is safe for concurrent use.
type Store struct {
	Owner
	renewals

	state   atomic.Pointer[State]
	own     atomic.Pointer[NodeCert]
	changed await.Notifier

	mu           sync.Mutex // of those who change anything. Owner is not called under it
	self         Self
	seeds        []string
	introduction *SignedCharter
	files        storeFiles
}

// Self is what an identity's directory says.
type Self struct {
	Cluster string
	Name    string
	Key     crypto.Signer
	Anchors []*x509.Certificate
}

// NewStore reads the files of an identity's directory.
func NewStore(owner Owner, dir string, self Self) *Store {
	h := &Store{Owner: owner, self: self}
	h.files.init(dir)
	h.state.Store(NewState(self.Cluster, self.Anchors))
	h.readFilesLocked()
	return h
}

// State returns what is known now.
func (h *Store) State() *State { return h.state.Load() }

// NodeCert returns the identity's latest pass, or nil.
func (h *Store) NodeCert() *NodeCert { return h.own.Load() }

// nodeCertBytes returns the short form of NodeCert, or nil.
func (h *Store) nodeCertBytes() []byte {
	if own := h.NodeCert(); own != nil {
		return own.Bytes()
	}
	return nil
}

// Changed returns a channel that is closed at the next change of the state or the pass.
func (h *Store) Changed() <-chan struct{} { return h.changed.Next() }

// Seeds returns those of the invitation that the identity has come from.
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
			h.files.stored = checkpoint{} // the file lacks them, so a write is due
		}
	})
}

// Introduction returns what the identity may show to a stranger. Only a rebuilt node has one; see [Editor.Introduce].
func (h *Store) Introduction() (b Bundle) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.introduction != nil {
		b.Editions = []SignedCharter{*h.introduction}
	}
	return b
}

// change runs f under the lock, and then has the owner follow. It does so also if f finds no news: the caller that has
// found it may not have got that far.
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

// Merge is State.Merge.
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

// Issue is State.Issue with the identity's key. The pass is registered before anybody else can use the invitation.
func (h *Store) Issue(presented *NodeCert) (p *NodeCert, added Bundle, err error) {
	h.change(func() {
		if p, err = h.State().Issue(presented, h.self.Key, time.Now()); err == nil {
			added, err = h.mergeLocked(Bundle{NodeCerts: [][]byte{p.Bytes()}}, fromUntrusted)
		}
	})
	return p, added, err
}

// Use makes a pass that the identity has asked for its certificate. No pass of the register gets there by itself, or
// any issuer could impose a bad one.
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

// Reload follows a reload of the identity, and reads the files that have changed.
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
			fresh, _, _ = fresh.merge(old.MissingFrom(nil), fromOwnFile) // a charter ends with the trust in its authorities
			h.state.Store(fresh)
			clear(h.files.seen)
		}
		h.readFilesLocked()
	})
}

// Export returns the state and the pass for another process with the same identity, without secrets. It is nil where
// there is no charter.
func (h *Store) Export() []byte {
	if !h.State().Exists() {
		return nil
	}
	return Stored{Bundle: h.State().MissingFrom(nil).Public(), NodeCert: h.nodeCertBytes()}.Encode()
}

// Import takes the result of Export. From then on the holder leaves the storing to the exporter.
func (h *Store) Import(exported []byte) (err error) {
	if len(exported) > 0 {
		h.change(func() {
			h.files.imported = true
			_, err = h.mergeFileLocked(exported, fromOwnFile)
		})
	}
	return err
}

package trust

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// Leaf describes a leaf or an observer that has a control connection to this node.
type Leaf struct {
	Key   string       // instance key; empty for an observer, whose confirmation is not needed
	Seal  []byte       // seal of the leaf's record
	Send  func([]byte) // queues a message or closes the connection; never blocks
	Check func() error // verifies the certificate of the connection against the current identity
}

// LeafLink is the home's side of a link to one leaf.
type LeafLink struct {
	manager *Manager
	leaf    Leaf

	// leafLinks.mu guards these fields.
	theirs    *position // the leaf's position; nil before its first message
	announced position
}

type leafLinks struct {
	mu       sync.Mutex // never held while calling the node, which may call in with its own lock held
	links    map[*LeafLink]bool
	position position // the position last announced on all links
}

// AddLeaf returns the link for a leaf's connection, which the caller must Close. Nothing is sent before the leaf's
// first message. Neither AddLeaf nor Close calls the node.
func (k *Manager) AddLeaf(leaf Leaf) *LeafLink {
	l := &LeafLink{manager: k, leaf: leaf}
	k.leaves.mu.Lock()
	defer k.leaves.mu.Unlock()
	k.leaves.links[l] = true
	return l
}

func (l *LeafLink) Close() {
	all := &l.manager.leaves
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.links, l)
}

// Receive handles a message from the leaf. After an error, the caller must close the connection.
func (l *LeafLink) Receive(message []byte) error {
	kind, theirs, err := parseLinkMessage(message)
	switch {
	case err != nil:
		return err
	case kind == msgPosition:
		l.notePosition(theirs)
	case kind == msgRequest:
		return l.sendUpdate(theirs)
	}
	return nil
}

func (l *LeafLink) notePosition(theirs position) {
	k := l.manager
	k.leaves.mu.Lock()
	isFirst := l.theirs == nil
	l.theirs = &theirs
	if isFirst {
		l.announceLocked(positionOf(k.store.State()))
	}
	k.leaves.mu.Unlock()
	if !isFirst {
		return
	}
	// Register the leaf's certificate. A home that was restored from a backup may lack the entry, and other leaves do
	// not store it.
	if cert := k.store.SealedBy(l.leaf.Seal); cert != nil {
		k.register(cert)
	}
}

// leafLinks.mu is held.
func (l *LeafLink) announceLocked(own position) {
	if l.theirs != nil && l.announced != own {
		l.announced = own
		l.leaf.Send(own.message(msgPosition))
	}
}

func (l *LeafLink) sendUpdate(theirs position) error {
	// Read the state before checking the leaf, so that a revoked leaf cannot receive the gossip key that was created by
	// its revocation.
	known := l.manager.store.State()
	l.manager.store.Apply()
	if err := l.leaf.Check(); err != nil {
		return err
	}
	l.leaf.Send(append([]byte{msgUpdate}, linkUpdate(known, theirs)...))
	return nil
}

func linkUpdate(known *charter.State, theirs position) []byte {
	b := known.Essentials(nil)
	b.Editions = nil
	if theirs.essentials == known.EssentialsDigest() {
		b.NodeCerts = nil
	}
	if theirs.digest != known.Digest() {
		b.Delta = known.DeltaFrom(theirs.digest)
		if b.Delta == nil || len(b.Delta.Entries) > maxLinkUpdate {
			return nil
		}
	}
	if encoded := b.Encode(); len(encoded) <= maxLinkUpdate {
		return encoded
	}
	return nil
}

func (k *Manager) runLeafLinks() {
	for {
		changed := k.store.Changed()
		k.informLeaves()
		select {
		case <-changed:
		case <-k.ctx.Done():
			return
		}
	}
}

func (k *Manager) informLeaves() {
	all := &k.leaves
	all.mu.Lock()
	defer all.mu.Unlock()
	if len(all.links) == 0 {
		all.position = position{}
		return
	}
	// Most changes of the state are enrollments and renewals, which leave the position as it is.
	if own := positionOf(k.store.State()); own != all.position {
		all.position = own
		for l := range all.links {
			l.announceLocked(own)
		}
	}
}

// leafQuery asks a home which of its leaves have confirmed a charter.
type leafQuery struct {
	Charter charter.Digest `json:"charter"`
	Wait    time.Duration  `json:"wait,omitempty"` // how long to wait for the remaining leaves; at most maxLeafWait
}

// maxLeafWait leaves time for the answer within chunkTimeout.
const maxLeafWait = chunkTimeout / 2

// leafReport answers a leafQuery. Each field lists instance keys of connected leaves. The lists are space-separated
// strings, because charter.Decode limits the number of array elements.
type leafReport struct {
	Confirmed string `json:"confirmed,omitempty"` // leaves that have the charter and its gossip key
	Lagging   string `json:"lagging,omitempty"`
}

func (k *Manager) reportLeaves(ctx context.Context, q leafQuery) *leafReport {
	const interval = 50 * time.Millisecond // poll, because thousands of leaves may confirm each second
	ctx, cancel := context.WithTimeout(ctx, min(q.Wait, maxLeafWait))
	defer cancel()
	for ctx.Err() == nil && k.leaves.isAnyLagging(q.Charter) {
		await.Sleep(ctx, interval)
	}
	confirmed, lagging := k.leaves.split(q.Charter)
	return &leafReport{strings.Join(confirmed, " "), strings.Join(lagging, " ")}
}

// leafLinks.mu is held.
func (l *LeafLink) isReportedLocked() bool { return l.theirs != nil && l.leaf.Key != "" }

func (all *leafLinks) isAnyLagging(digest charter.Digest) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	for l := range all.links {
		if l.isReportedLocked() && !l.theirs.confirms(digest) {
			return true
		}
	}
	return false
}

func (all *leafLinks) split(digest charter.Digest) (confirmed, lagging []string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for l := range all.links {
		switch {
		case !l.isReportedLocked():
		case l.theirs.confirms(digest):
			confirmed = append(confirmed, l.leaf.Key)
		default:
			lagging = append(lagging, l.leaf.Key)
		}
	}
	return confirmed, lagging
}

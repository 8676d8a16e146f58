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
	Key   string       // of its instance; empty for an observer, whose confirmation nobody needs
	Seal  []byte       // of its record
	Send  func([]byte) // queues a message or closes the connection, and does not block
	Check func() error // verifies the certificate of the connection against the current identity
}

// LeafLink is a home's end of a link.
type LeafLink struct {
	manager *Manager
	leaf    Leaf

	// leafLinks.mu guards these fields.
	theirs    *position // nil before the leaf's first message
	announced position
}

// leafLinks holds the links of a home.
type leafLinks struct {
	mu       sync.Mutex // the node may hold its own lock, so it is not called under this one
	links    map[*LeafLink]bool
	position position // that the links have been told
}

// AddLeaf returns the link for a connection. Nothing is sent before the leaf's first message. Close must follow.
// Neither AddLeaf nor Close calls the node.
func (k *Manager) AddLeaf(leaf Leaf) *LeafLink {
	l := &LeafLink{manager: k, leaf: leaf}
	k.leaves.mu.Lock()
	defer k.leaves.mu.Unlock()
	k.leaves.links[l] = true
	return l
}

// Close forgets the link.
func (l *LeafLink) Close() {
	all := &l.manager.leaves
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.links, l)
}

// Receive handles a message of the leaf. After an error the connection must be closed.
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
	// Leaves do not keep each other's entries of the register, so a restored home must learn each from its leaf.
	if cert := k.store.SealedBy(l.leaf.Seal); cert != nil {
		k.register(cert)
	}
}

// announceLocked announces this node's position, unless the leaf has it. leafLinks.mu is held.
func (l *LeafLink) announceLocked(own position) {
	if l.theirs != nil && l.announced != own {
		l.announced = own
		l.leaf.Send(own.message(msgPosition))
	}
}

func (l *LeafLink) sendUpdate(theirs position) error {
	// The state is read first and the leaf is checked last, so no key is newer than the check.
	known := l.manager.store.State()
	l.manager.store.Apply()
	if err := l.leaf.Check(); err != nil {
		return err
	}
	l.leaf.Send(append([]byte{msgUpdate}, linkUpdate(known, theirs)...))
	return nil
}

// linkUpdate returns the body of a msgUpdate.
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

// runLeafLinks announces each new position, until the node stops.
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
	Wait    time.Duration  `json:"wait,omitempty"` // for the others, at most maxLeafWait
}

// maxLeafWait leaves time for the answer within pieceTime.
const maxLeafWait = pieceTime / 2

// leafReport answers a leafQuery. It lists the keys of the leaves that have a link, separated by spaces, because
// charter.Decode limits the elements of arrays.
type leafReport struct {
	Confirmed string `json:"confirmed,omitempty"` // they have the charter and its gossip key
	Lagging   string `json:"lagging,omitempty"`
}

// reportLeaves returns when all leaves have confirmed, or the query's time is over.
func (k *Manager) reportLeaves(ctx context.Context, q leafQuery) *leafReport {
	const interval = 50 * time.Millisecond // thousands of leaves confirm each second, so none of them wakes this loop
	ctx, cancel := context.WithTimeout(ctx, min(q.Wait, maxLeafWait))
	defer cancel()
	for ctx.Err() == nil && k.leaves.isAnyLagging(q.Charter) {
		await.Sleep(ctx, interval)
	}
	confirmed, lagging := k.leaves.split(q.Charter)
	return &leafReport{strings.Join(confirmed, " "), strings.Join(lagging, " ")}
}

// isReportedLocked reports whether a leafReport lists the leaf. leafLinks.mu is held.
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

// split returns the keys of the leaves that have confirmed a charter, and those of the others.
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

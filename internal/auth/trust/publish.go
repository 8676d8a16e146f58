package trust

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// Survey is a node's report to the CA on the charter and on which nodes have it. It contains no secrets.
type Survey struct {
	Bundle []byte   `json:"bundle,omitempty"` // for charter.Editor.Merge
	Self   Report   `json:"self"`             // the surveying node; Status is empty for a CLI command's temporary node
	Nodes  []Report `json:"nodes"`            // the other nodes, sorted by name

	// Incomplete explains why Nodes may be missing leaves: this node is itself a leaf, and its homes did not list
	// them in time.
	Incomplete string `json:"incomplete,omitempty"`
}

type Report struct {
	Name        string `json:"name"`
	Status      string `json:"status,omitempty"`
	Addr        string `json:"addr,omitempty"`        // empty for a leaf
	Certificate []byte `json:"certificate,omitempty"` // nil if it has expired or is revoked
	Confirmed   bool   `json:"confirmed,omitempty"`   // the node was asked, and has the charter and its gossip key
	Error       string `json:"error,omitempty"`       // why the node did not confirm when asked

	// Started is when the node's process started. It is zero if the node did not confirm in a greeting.
	Started time.Time `json:"started,omitzero"`
}

const witnesses = 2

// Read surveys the live issuers, which know who has joined. It also asks a few other members, so that a compromised
// issuer cannot conceal the use of an invitation and make the CA close it. It skips other leaves, which store little of
// the register.
func (k *Manager) Read(ctx context.Context) Survey {
	_ = k.cfg.Gate.Await(ctx) // any error shows up in the reports
	nodes, missing := k.fleet(ctx)
	issuers := k.store.State().Issuers()
	var asked, others []Contact
	for _, m := range nodes {
		switch {
		case !m.Alive:
		case slices.Contains(issuers, m.Name):
			asked = append(asked, m.Contact)
		case !m.Leaf:
			others = append(others, m.Contact)
		}
	}
	asked = append(asked, others[:min(len(others), witnesses)]...)
	q := k.newSurveyor(k.cfg.Timeout)
	inParallel(len(asked), func(i int) { q.confirm(ctx, asked[i], q.hello) })
	return q.survey(nodes, missing)
}

// fleet returns all other nodes in random order, and an error if some leaves may be missing.
func (k *Manager) fleet(ctx context.Context) ([]Member, error) {
	ctx, cancel := await.Share(ctx, 0.8)
	defer cancel()
	err := k.node.AwaitLeaves(ctx)
	return k.node.Nodes(), err
}

// ErrRevokesPublisher means that the charter revokes the node that was asked to publish it. Publishing would give that
// node the new gossip key.
var ErrRevokesPublisher = errors.New("the charter revokes the node that would publish it; use another agent or identity")

// Publish applies the result of charter.Editor.Sign, and tries to deliver it to every live node. If signed is empty, it
// delivers the current charter. It waits three times Config.Timeout for an unresponsive node, unless ctx is done first.
//
// It returns ErrRevokesPublisher, charter.ErrNotSigned, charter.ErrReplaced, an error for a damaged charter, or an
// error from gate.Gate.Await. Failed deliveries appear only in the Survey.
func (k *Manager) Publish(ctx context.Context, signed []byte) (Survey, error) {
	b, err := charter.ParseBundle(signed)
	if err != nil {
		return Survey{}, err
	}
	next, _, err := k.store.State().Merge(b)
	if err != nil {
		return Survey{}, err
	}
	if next.Revokes(k.id.Name(), k.id.Certificate().SerialNumber.Text(16)) {
		return Survey{}, ErrRevokesPublisher
	}
	if err := k.cfg.Gate.Await(ctx); err != nil {
		return Survey{}, err
	}
	before := k.store.State()
	updates, err := k.store.Merge(b)
	k.apply()
	if err != nil {
		k.broadcast(before, updates)
		return Survey{}, err
	}
	k.broadcast(before, charter.Bundle{NodeCerts: updates.NodeCerts})
	return k.confirmAll(ctx, sync.OnceFunc(func() { k.broadcast(before, charter.Bundle{Editions: updates.Editions}) })), nil
}

// confirmAll delivers the charter to each live node, and collects the confirmations. If a member fails or is slow,
// confirmAll calls spread to broadcast the charter, because other members may still reach that member.
func (k *Manager) confirmAll(ctx context.Context, spread func()) Survey {
	q := k.newSurveyor(3 * k.cfg.Timeout)
	q.hello.publishes = true
	digest := k.store.State().Digest()
	members := slices.DeleteFunc(k.node.Members(), func(m Member) bool { return !m.Alive })

	var homes sync.WaitGroup
	askOwn := func(wait time.Duration) *leafReport { return k.reportLeaves(ctx, leafQuery{digest, wait}) }
	own := askOwn(0)
	q.noteReport(k.id.Name(), own)
	homes.Go(func() { q.followHome(ctx, k.id.Name(), own, askOwn) })
	greeted := make(chan struct{})
	homes.Go(func() {
		defer close(greeted)
		inParallel(len(members), func(i int) {
			h := q.hello
			h.publishes = i > 0 || k.homes.isEmpty() // a leaf cannot broadcast the change, so it lets the first member do that
			homes.Go(q.askMember(ctx, members[i].Contact, h, digest))
			if c, _ := q.resultFor(members[i]); c.err != nil {
				spread()
			}
		})
	})
	select {
	case <-greeted:
	case <-time.After(k.cfg.Timeout):
		spread()
	}

	nodes, missing := k.fleet(ctx)
	q.greetLeaves(ctx, nodes, func(confirming, denying int) bool { return confirming+denying == 0 })
	homes.Wait()
	q.greetLeaves(ctx, nodes, func(confirming, denying int) bool { return (confirming == 0) == (denying == 0) })

	// These nodes have joined, or have become members, since the greetings started.
	late := slices.DeleteFunc(slices.Clone(nodes), func(m Member) bool {
		_, asked := q.resultFor(m)
		return asked || !m.Alive
	})
	inParallel(len(late), func(i int) { q.confirm(ctx, late[i].Contact, q.hello) })
	return q.survey(nodes, missing)
}

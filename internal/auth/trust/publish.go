package trust

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/await"
)

// Survey is what a node can tell an authority. It has no secret.
type Survey struct {
	Bundle []byte   `json:"bundle,omitempty"` // for charter.Editor.Learn
	Self   Report   `json:"self"`             // the node that has asked; without a Status for a command's
	Nodes  []Report `json:"nodes"`            // the other members, by name
}

// Report is about one node.
type Report struct {
	Name        string `json:"name"`
	Status      string `json:"status,omitempty"`
	Addr        string `json:"addr,omitempty"`        // empty for a leaf
	Certificate []byte `json:"certificate,omitempty"` // nil if that has expired or is revoked
	Confirmed   bool   `json:"confirmed,omitempty"`   // it was asked, and has the charter and its gossip key
	Earlier     bool   `json:"earlier,omitempty"`     // it is of a release without charters
	Error       string `json:"error,omitempty"`       // why it was asked and has not confirmed

	// Started is when the node's process started. It is zero if the node has not answered, or is of release 0.4 or
	// earlier, which does not enforce the withdrawal of a pattern.
	Started time.Time `json:"started,omitzero"`
}

// witnesses is how many members Read asks beside the issuers.
const witnesses = 2

// Read asks the live issuers, which know who has joined. It also asks other members: the authority would close an
// invitation whose use a stolen issuer hides.
func (k *Manager) Read(ctx context.Context) Survey {
	_ = k.cfg.Gate.Await(ctx) // the reports have the error
	asked := k.store.State().Issuers()
	most := len(asked) + witnesses
	for _, m := range k.node.Members() {
		if m.Alive && len(asked) < most && !slices.Contains(asked, m.Name) {
			asked = append(asked, m.Name)
		}
	}
	return k.survey(ctx, func(m Member) bool { return slices.Contains(asked, m.Name) }, 1)
}

// ErrRevokesPublisher means that a charter would give its new gossip key to a node that it revokes.
var ErrRevokesPublisher = errors.New("the charter revokes the node that would publish it; use another agent or identity")

// Publish puts the result of charter.Editor.Sign in force, and brings it to each live member. Without a charter it only
// asks them. A member that does not answer takes three times Config.Patience, within ctx.
//
// Errors: ErrRevokesPublisher, charter.ErrNotSigned, charter.ErrReplaced, or that the charter is damaged.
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
	if err := k.take(b, nil); err != nil {
		return Survey{}, err
	}
	return k.survey(ctx, func(Member) bool { return true }, 3), nil
}

// survey gives each chosen member so many times Config.Patience.
func (k *Manager) survey(ctx context.Context, chosen func(Member) bool, patiences int) Survey {
	members := k.node.Members()
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	s := Survey{Nodes: make([]Report, len(members))}
	inParallel(len(members), func(i int) {
		m, r := members[i], &s.Nodes[i]
		r.Name, r.Status = m.Name, m.Status
		if !m.Leaf {
			r.Addr = m.Addr.String()
		}
		if cert := k.store.SealedBy(m.Seal); cert != nil {
			r.Certificate = cert.Raw
		}
		if !m.Alive || !chosen(m) {
			return
		}
		uptime, err := k.confirm(ctx, m.Contact, time.Duration(patiences)*k.cfg.Patience)
		if uptime > 0 {
			r.Started = time.Now().Add(-uptime)
		}
		r.Confirmed, r.Earlier = err == nil, err == ErrEarlierRelease
		if err != nil {
			r.Error = err.Error()
		}
	})
	known := k.store.State()
	s.Bundle = known.Beyond(nil).Public().Encode()
	s.Self = Report{Name: k.id.Name(), Certificate: k.id.Certificate().Raw, Confirmed: !known.LacksGossipKey()}
	s.Self.Started = time.Now().Add(-time.Since(k.started)) // the wall clock may have been set since
	if !k.cfg.Observer {
		s.Self.Status = "alive"
	}
	return s
}

// confirm greets a member, and again after a failure that may pass. It returns the member's uptime, if it has told that.
func (k *Manager) confirm(ctx context.Context, m Contact, patience time.Duration) (uptime time.Duration, err error) {
	const attempts = 3
	pauses := await.Backoff{Min: k.cfg.Grace / 4, Max: k.cfg.Grace}
	for range attempts {
		var o outcome
		o, err = k.greetBriefly(ctx, m, hello{Register: true}, patience)
		switch {
		case err == ErrEarlierRelease, err == ErrNoAnswer:
			return 0, err
		case err != nil:
		case o.name != m.Name:
			return 0, fmt.Errorf("%s responded at its address", o.name)
		case !o.Knows.Charter.SameCharter(k.store.State().Summary()):
			err = errors.New("it has a different charter")
		case o.Knows.LacksKey:
			err = errors.New("it does not have the charter's gossip key")
		default:
			return o.Uptime, nil
		}
		if !pauses.Sleep(ctx) {
			break
		}
	}
	return 0, err
}

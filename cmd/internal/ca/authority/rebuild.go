package authority

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

// MustRevoke returns the nodes that must be revoked before an offline editor rebuilds the named node. An offline editor
// cannot check that a server is down, so the operator must confirm the loss by revoking it.
func (ed *Editor) MustRevoke(name string) []string {
	switch entry, listed := ed.entryOf(name); {
	case ed.offline == nil, entry.Condition == charter.Revoked:
		return nil
	case listed:
		return []string{name}
	}
	return ed.draft.State().Issuers()
}

// Rebuild creates a new identity in dir for a lost server of an existing cluster, and revokes the old identity. The new
// node is an issuer, has the old node's tags, and joins through seeds. That node distributes the new charter, so
// Rebuild succeeds even if the CA cannot store or publish the charter.
//
// Rebuild fails if a node of that name is running, or if the result of MustRevoke is not empty.
func (ed *Editor) Rebuild(ctx context.Context, dir, name string, seeds []string) error {
	if err := ed.begin(); err != nil {
		return err
	}
	if len(ed.MustRevoke(name)) > 0 {
		return fmt.Errorf("cannot rebuild %s without reaching the cluster: %w", name, ed.offline)
	}
	if err := ed.awaitDown(ctx, name); err != nil {
		return err
	}
	rows := ed.List()
	tags, revokes := ed.formerTerms(name).Tags, false
	if i := slices.Index(namesOf(rows), name); i >= 0 && rows[i].State != stateRevoked {
		tags, revokes = rows[i].Tags, true
		if err := ed.draft.Revoke(name); err != nil {
			return usage("cannot rebuild %s: %v", name, err)
		}
	}
	signed, err := trust.Rebuild(ed.draft, dir, name, tags, slices.Concat(seeds, ed.liveAddresses()))
	if err != nil {
		return usage("cannot rebuild %s: %v", name, err)
	}
	ed.reportRebuilt(name, tags, revokes)
	if err := ed.store(signed); err != nil {
		ed.notice("warning: cannot write to %s; it will learn about the new identity from the cluster", ed.dir)
	}
	ed.announce(ctx, name, signed)
	return nil
}

// awaitDown waits until the named node is no longer listed as alive, and fails if it answers. A node that has just
// died stays listed for a few seconds.
func (ed *Editor) awaitDown(ctx context.Context, name string) error {
	ctx, cancel := await.Share(ctx, 0.75) // leave time for publishing
	defer cancel()
	for reported := false; ; reported = true {
		members := ed.members()
		i := slices.IndexFunc(members, func(r trust.Report) bool { return r.Name == name && r.Status == stateAlive })
		switch {
		case i < 0:
			return nil
		case members[i].Confirmed:
			return api.NewFault(api.CodeRefused, "", fmt.Sprintf(
				"cannot rebuild %s, because a node with that name is running; stop it first, or give this machine another name", name), nil)
		case !reported:
			ed.notice("%s is still listed as alive; waiting until it responds or the cluster marks it as failed", name)
		case !await.Sleep(ctx, 500*time.Millisecond):
			return api.NewFault(api.CodeTimeout, "", fmt.Sprintf(
				`cannot rebuild %s, because the cluster still lists it as alive; stop that node, or evict it with "parley ca revoke --join HOST %[1]s", and repeat this command`, name), ctx.Err())
		}
		if ed.ask(ctx, admin.CharterCall{Step: admin.StepPublish}) == nil { // without a charter, this only asks each member
			ed.merge(ed.cluster.Bundle)
		}
	}
}

func (ed *Editor) reportRebuilt(name string, tags map[string]string, revoked bool) {
	text := fmt.Sprintf("%s has a new identity from the CA in %s, and is an issuer", name, ed.dir)
	if len(tags) > 0 {
		text += " with the tags " + strings.Join(tagWords(tags), ", ")
	}
	if revoked {
		text += "; its old identity is revoked"
	}
	ed.notice("%s", text)
}

func (ed *Editor) announce(ctx context.Context, name string, signed []byte) {
	if ed.offline != nil {
		ed.notice(`the cluster was not queried. Nodes that return will send %s the changes made since the CA's backup. Once one has returned, run "parley ca sync" to merge them into the CA`, name)
		return
	}
	err := ed.ask(ctx, admin.CharterCall{Step: admin.StepPublish, Signed: signed})
	if err == nil && !slices.ContainsFunc(ed.members(), func(r trust.Report) bool { return r.Confirmed }) {
		err = errors.New("no member has confirmed it")
	}
	if err != nil {
		ed.notice("warning: the change takes effect only once %s has started and joined, because it could not be published: %v", name, err)
		return
	}
	ed.notePublished()
}

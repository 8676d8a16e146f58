package authority

import (
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
)

// "parley init" has both the CA and a node's identity, so it needs no Link: the editor compares and updates the
// node's charter directly.

var ErrOtherCluster = errors.New("the node belongs to another CA")

// SyncWithNode is like Sync, for a process that holds a node's identity. It updates only the CA and that node.
//
// It returns ErrOtherCluster, charter.ErrReplaced, or an error if the CA has revoked the node.
func (ed *Editor) SyncWithNode(id *identity.Identity) error {
	if err := ed.compareWithNode(id); err != nil {
		return err
	}
	if ed.draft.State().Forked() {
		if _, err := ed.sign(); err != nil {
			return err
		}
		_ = ed.save() // best effort: the node also stores the charter
	}
	if _, err := friend.Of(id).Charter.Merge(ed.draft.State().MissingFrom(nil)); err != nil {
		return err
	}
	if changes := ed.Pending(); len(changes) > 0 {
		ed.notice("%s received the pending changes from %s: %s", id.Name(), ed.dir, display.Some(changes))
	}
	return nil
}

// InviteWithNode is like Invite, for a process that holds a node's identity. It gives the new charter to that node.
func (ed *Editor) InviteWithNode(id *identity.Identity, r Request) ([]charter.Invitation, error) {
	if err := ed.compareWithNode(id); err != nil {
		return nil, usage("no invitation was created with the CA in %s: %v; use --ca to select another CA", ed.dir, err)
	}
	invitations, err := ed.invite(r)
	if err != nil {
		return nil, err
	}
	signed, err := ed.sign()
	if err != nil {
		return nil, err
	}
	if err := ed.store(signed); err != nil {
		return nil, err
	}
	_, err = friend.Of(id).Charter.Merge(ed.draft.State().MissingFrom(nil))
	return invitations, err
}

// compareWithNode fails unless the node may receive the gossip key.
func (ed *Editor) compareWithNode(id *identity.Identity) error {
	bundle := friend.Of(id).Charter.State().MissingFrom(nil).Encode()
	switch err := ed.draft.Merge(bundle); {
	case errors.Is(err, charter.ErrNotSigned):
		return ErrOtherCluster
	case errors.Is(err, charter.ErrReplaced):
		return ed.replaced()
	}
	if err := ed.compare(bundle); err != nil {
		return err
	}
	own, err := issued.Parse(id.Certificate().Raw)
	if err != nil {
		return err
	}
	if ed.draft.State().Revokes(own.Name, own.Serial) {
		return usage("the CA in %s has revoked this identity of %s; to rebuild the node, stop it, delete %s and repeat this command", ed.dir, own.Name, id.Dir())
	}
	return ed.checkOrigin(own)
}

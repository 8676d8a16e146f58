package charter

import (
	"errors"
	"testing"
	"time"
)

func TestNodesOfAPatternAreRevokedSinglyOrTogether(t *testing.T) {
	w := newTown(t)
	invitation := w.invite("web-*", false)
	first, _ := w.admit(invitation, "web-1")
	second, _ := w.admit(invitation, "web-2")

	check(w.desk.Revoke("web-1"))
	node := w.node(signed(w.desk))
	w.expect(node, first, ErrRevoked)
	w.expect(node, second, nil)

	check(w.desk.Revoke("web-*"))
	w.expect(w.node(signed(w.desk)), second, ErrRevoked)
}

func TestExpiredPatternAllowsRenewalsButNoNewNodes(t *testing.T) {
	w := newTown(t)
	invitation := w.invite("web-*", false)
	member, _ := w.admit(invitation, "web-1")

	tomorrow := time.Now().Add(24 * time.Hour)
	if _, err := w.desk.State().Issue(member, w.host, tomorrow); err != nil {
		t.Errorf("renewal: %v", err)
	}
	if _, err := w.desk.State().Issue(apply(invitation, "web-2"), w.host, tomorrow); !errors.Is(err, ErrEnded) {
		t.Errorf("new node: got %v, want %v", err, ErrEnded)
	}
}

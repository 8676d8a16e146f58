//go:build integration

package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// healTime bounds the recovery after the last fault. It covers the longest backoff of a rejected leaf.
const healTime = 3 * time.Minute

// hasEverything reports whether s has every revocation, and the invitation of every valid machine.
func (w *world) hasEverything(s *charter.State) bool {
	return !slices.ContainsFunc(w.machines, func(m *machine) bool {
		if m.revoked {
			return s.Charter().Revoked[m.name] < m.revokedAt
		}
		_, known := s.GrantOf(m.serial)
		return !known
	})
}

func (w *world) await(what string, problem func() error) {
	w.t.Helper()
	for begun := time.Now(); ; time.Sleep(time.Second) {
		err := problem()
		if err == nil {
			w.note("%s after %v", what, time.Since(begun))
			return
		}
		if time.Since(begun) > healTime {
			w.t.Fatalf("not within %v: %s: %v", healTime, what, err)
		}
	}
}

// disagreement returns why the valid machines are not one cluster with one charter, or nil.
func (w *world) disagreement() error {
	valid := w.valid()
	for _, a := range valid {
		switch {
		case a.charter().Digest() != valid[0].charter().Digest():
			return fmt.Errorf("%s and %s have different charters", a.name, valid[0].name)
		case !w.hasEverything(a.charter()):
			return fmt.Errorf("the charter of %s is incomplete", a.name)
		}
		for _, b := range valid {
			if !a.lists(b) {
				return fmt.Errorf("%s does not list %s", a.name, b.name)
			}
		}
	}
	for _, a := range valid {
		for _, b := range valid {
			if err := a.send(b); err != nil {
				return fmt.Errorf("%s: %w", a.name, err)
			}
		}
	}
	return nil
}

// expectRecovery requires that no valid machine is locked out, and that no revoked one is accepted.
func (w *world) expectRecovery() {
	w.t.Helper()
	w.await("all valid nodes talk", w.disagreement)
	for _, thief := range w.machines {
		if !thief.revoked || thief.node == nil {
			continue
		}
		for _, m := range w.valid() {
			if m.name != thief.name && thief.send(m) == nil {
				w.t.Errorf("%s has handled a message of the revoked %s", m.name, thief.name)
			}
		}
	}
}

func (w *world) list(through *machine) (rows []authority.Row) {
	must(w.t, w.command(through, func(_ context.Context, o *authority.Editor) error {
		rows = o.List()
		return o.Offline()
	}))
	return rows
}

// expectHonestList checks that "ca list" marks a revocation as pending if the node does not enforce it.
func (w *world) expectHonestList(through *machine) {
	for _, row := range w.list(through) {
		if row.State == "revoked" && !row.Pending && through.charter().Charter().Revoked[row.Name] == 0 {
			w.t.Errorf("the list shows %s as revoked, but %s does not enforce that", row.Name, through.name)
		}
	}
}

// expectExactList checks that "ca list" shows the true state of every machine, and nothing pending.
func (w *world) expectExactList(through *machine) {
	want := make(map[string]string)
	for _, m := range w.machines { // a rebuilt machine comes after the one that it replaces
		want[m.name] = "alive"
		if m.revoked {
			want[m.name] = "revoked"
		}
	}
	for _, row := range w.list(through) {
		state, exists := want[row.Name]
		awaitsReplacement := state == "revoked" && (row.State == "invited" || row.State == "ended")
		if row.Pending || exists && row.State != state && !awaitsReplacement {
			w.t.Errorf("got the row %+v, want the state %q", row, state)
		}
		delete(want, row.Name)
	}
	if len(want) > 0 {
		w.t.Errorf("the list lacks %v", want)
	}
}

func (w *world) sync(through *machine) {
	must(w.t, w.command(through, func(ctx context.Context, o *authority.Editor) error {
		outcome, err := o.Sync(ctx)
		if err != nil {
			return err
		}
		return outcome.Unpublished
	}))
}

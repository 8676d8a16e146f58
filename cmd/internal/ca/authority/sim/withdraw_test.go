//go:build integration

package sim

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
)

func (w *world) withdraw(through *machine, subject string) error {
	return w.command(through, func(ctx context.Context, o *authority.Editor) error {
		_, err := o.Withdraw(ctx, []string{subject})
		return err
	})
}

func TestWithdrawalAfterARestoreEvictsNobody(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		invitation := w.mustInvite(server, "laptop")
		early := server.disk()
		laptop, err := w.enroll("laptop", w.newAddress(), true, invitation)
		must(w.t, err)
		laptop.off()
		time.Sleep(time.Minute)
		server.replaceDisk(early)
		if err := w.withdraw(server, "laptop"); err == nil || !strings.Contains(err.Error(), "has restarted") {
			w.t.Errorf("withdrawal: got %v, want an error about the restart", err)
		}
		must(w.t, laptop.on())
		w.expectRecovery()
	})
}

func TestWithdrawalEndsAllInvitationsOfAName(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		w.mustInvite(server, "laptop")
		w.mustInvite(server, "laptop")
		key := server.charter().GossipKey()
		must(w.t, w.withdraw(server, "laptop"))
		if open := server.charter().Unused("laptop"); len(open) > 0 {
			w.t.Errorf("a stolen issuer could still honour %v", open)
		}
		if bytes.Equal(key, server.charter().GossipKey()) {
			w.t.Error("a machine that has joined during the command would keep the gossip key")
		}
	})
}

func TestWithdrawnPatternKeepsItsNodes(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		invitation := w.mustInvite(server, "worker-*")
		worker, err := w.enroll("worker-1", w.newAddress(), true, invitation)
		must(w.t, err)
		must(w.t, w.withdraw(server, "worker-*"))
		if _, err := w.enroll("worker-2", w.newAddress(), true, invitation); err == nil || !strings.Contains(err.Error(), "withdrawn") {
			w.t.Errorf("a new node: got %v, want a withdrawn invitation", err)
		}

		// Its certificate expires, and it loses its charter too.
		worker.off()
		server.off()
		worker.replaceDisk(worker.disk().without(fileTrust))
		time.Sleep(40 * 24 * time.Hour)
		must(w.t, server.on())
		must(w.t, worker.on())
		w.expectRecovery()
	})
}

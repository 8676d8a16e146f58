//go:build integration

package sim

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/authority"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// revokedLeaf adds a leaf, and revokes it while it is off, so that it never learns of that.
func (w *world) revokedLeaf(through *machine) *machine {
	thief := w.add(through, "stolen", false, true)
	thief.off()
	must(w.t, w.revoke(through, thief))
	return thief
}

func TestOutdatedServerLearnsFromALeaf(t *testing.T) {
	for name, diskOf := range map[string]func(early, present backup) backup{
		"restored":        func(early, _ backup) backup { return early },
		"trust file lost": func(_, present backup) backup { return present.without(fileTrust) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				server := w.startFirst("server")
				thief := w.add(server, "stolen", false, true)
				thief.off()
				early := server.disk()
				w.add(server, "laptop", false, true)
				must(w.t, w.revoke(server, thief))

				server.replaceDisk(diskOf(early, server.disk()))
				must(w.t, thief.on())
				w.expectRecovery()
			})
		})
	}
}

func TestServerThatWasOffLearnsFromALeaf(t *testing.T) {
	simulate(t, func(w *world) {
		first := w.startFirst("first")
		second := w.add(first, "second", true, false)
		second.off()
		laptop := w.add(first, "laptop", false, true)
		thief := w.revokedLeaf(first)
		first.off()
		laptop.off()

		must(w.t, second.on())
		laptop.cfg.Seeds = []string{second.ip.String()}
		must(w.t, laptop.on())
		w.await("the laptop sends", func() error { return laptop.send(second) })
		if !second.charter().Revokes(thief.name, thief.serial) {
			w.t.Error("the server lacks the revocation")
		}
	})
}

func TestOnlyServerIsRebuiltFromAnOldBackupOfTheCA(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		ca := backUp(w.t, w.ca)
		w.add(server, "laptop", false, true)
		w.add(server, "member", false, false)
		thief := w.revokedLeaf(server)

		ca.restore(w.t, w.ca)
		rebuilt := w.rebuild(server)
		must(w.t, thief.on())
		w.expectRecovery()
		w.sync(rebuilt)
		w.expectExactList(rebuilt)
	})
}

// The trust file holds the only copy of the introduction that makes newer nodes accept the rebuilt server.
func TestRebuiltServerThatLosesItsTrustFileCanBeRebuiltAgain(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		ca := backUp(w.t, w.ca)
		laptop := w.add(server, "laptop", false, true)
		laptop.off()
		ca.restore(w.t, w.ca)
		rebuilt := w.rebuild(server)
		rebuilt.replaceDisk(rebuilt.disk().without(fileTrust))
		w.sync(rebuilt)
		must(w.t, laptop.on())
		time.Sleep(time.Minute)
		if laptop.lists(rebuilt) {
			w.t.Fatal("the laptop accepts the server without an introduction")
		}

		w.rebuild(rebuilt)
		w.expectRecovery()
	})
}

// The laptop also remembers no members, so only its invitation has the server's address.
func TestNodeThatLostItsTrustFileFindsTheRebuiltServer(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		laptop := w.add(server, "laptop", false, true)
		laptop.off()
		laptop.replaceDisk(laptop.disk().without(fileTrust).without("members").without("roster"))
		w.rebuild(server)
		must(w.t, laptop.on())
		w.expectRecovery()
	})
}

// After a restore, only an absent laptop knows that the issuer is revoked. A node that this issuer then enrolls
// considers its certificate valid, but the other nodes refuse to send it their charter.
func TestNodeThatARevokedIssuerEnrolledGetsAnotherCertificate(t *testing.T) {
	simulate(t, func(w *world) {
		first := w.startFirst("first")
		server, issuer := w.add(first, "server", false, false), w.add(first, "issuer", true, false)
		laptop := w.add(first, "laptop", false, true)
		ca, firstDisk, serverDisk := backUp(w.t, w.ca), first.disk(), server.disk()
		must(w.t, w.revoke(first, issuer))
		laptop.off()
		first.off()
		ca.restore(w.t, w.ca)
		first.replaceDisk(firstDisk)
		server.replaceDisk(serverDisk)
		time.Sleep(time.Minute)
		node := w.add(server, "node", false, false)

		heal := w.net.Add(simnet.Fault{Cut: true, Hits: func(a, b netip.Addr) bool { return (a == node.ip) != (b == node.ip) }})
		must(w.t, laptop.on())
		must(w.t, first.on())
		time.Sleep(time.Minute)
		heal()
		w.expectRecovery()
	})
}

// The last node to join is in no edition, so only the register of the restored server knew of it.
func TestRestoreDoesNotCloseTheInvitationOfAnAbsentNode(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		invitation := w.mustInvite(server, "laptop")
		early := server.disk()
		laptop, err := w.enroll("laptop", w.newAddress(), true, invitation)
		must(w.t, err)
		laptop.off()
		server.off()
		time.Sleep(3 * 24 * time.Hour)

		server.replaceDisk(early)
		must(w.t, server.on())
		w.add(server, "other", false, true)
		must(w.t, laptop.on())
		w.expectRecovery()
	})
}

func TestInvitationThatWorksAgainAfterARestoreIsContested(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		invitation := w.mustInvite(server, "laptop")
		early := server.disk()
		laptop, err := w.enroll("laptop", w.newAddress(), true, invitation)
		must(w.t, err)
		laptop.off()
		server.replaceDisk(early)
		_, err = w.enroll("laptop", w.newAddress(), true, invitation)
		must(w.t, err)

		must(w.t, laptop.on())
		if row := w.list(server)[0]; row.State != "contested" {
			w.t.Errorf("got the row %+v, want contested", row)
		}
	})
}

func TestEnrollingAgainKeepsTheLastCopyOfARevocation(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		disk, ca := server.disk(), backUp(w.t, w.ca)
		laptop := w.add(server, "laptop", false, true)
		thief := w.revokedLeaf(server)
		laptop.off()
		server.replaceDisk(disk)
		ca.restore(w.t, w.ca)

		laptop.cfg.Invitation = w.mustInvite(server, "laptop")
		former := laptop.serial
		must(w.t, laptop.on())
		if laptop.serial == former {
			w.t.Fatal("the laptop has not used the new invitation")
		}
		must(w.t, thief.on())
		w.expectRecovery()
	})
}

// The CA and the server are both restored, so neither knows the node whose name is invited again.
func TestPublishedInvitationEvictsNoReturningNode(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		disk, ca := server.disk(), backUp(w.t, w.ca)
		laptop := w.add(server, "laptop", false, true)
		laptop.off()
		server.replaceDisk(disk)
		ca.restore(w.t, w.ca)
		unused := w.mustInvite(server, "laptop")

		must(w.t, laptop.on())
		w.expectRecovery()
		_, err := w.enroll("laptop", w.newAddress(), true, unused)
		if err == nil || !strings.Contains(err.Error(), "parley ca revoke laptop") {
			w.t.Errorf("a second machine: got %v, want advice to revoke", err)
		}
	})
}

// An expired certificate is renewed at the node's next join, so an invitation must not overwrite it.
func TestInvitationDoesNotOverwriteAnExpiredIdentity(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		laptop := w.add(server, "laptop", false, true)
		worker, err := w.enroll("worker-1", w.newAddress(), true, w.mustInvite(server, "worker-*"))
		must(w.t, err)
		worker.cfg.Invitation = w.mustInvite(server, "worker-*") // it expires unused
		for _, m := range w.machines {
			m.off()
		}
		time.Sleep(40 * 24 * time.Hour)
		must(w.t, server.on())
		must(w.t, worker.on())

		otherCA, err := pki.NewAuthority(w.signer.Cluster(), pki.AuthorityConfig{})
		must(w.t, err)
		foreign, err := charter.NewEditor(otherCA.Signer()).Invite(charter.Terms{Name: "laptop"})
		must(w.t, err)
		laptop.cfg.Invitation = foreign.Reveal()
		if err := laptop.on(); err == nil || !strings.Contains(err.Error(), "--data-dir") {
			w.t.Errorf("with another CA's invitation: got %v, want advice about --data-dir", err)
		}
		laptop.cfg.Invitation = ""
		must(w.t, laptop.on())
		w.expectRecovery()
	})
}

// "parley init" publishes the CA's pending changes before it has a member list.
func TestInvitationByNameEvictsNoRunningNodeOfAPattern(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		_, err := w.enroll("worker-1", w.newAddress(), true, w.mustInvite(server, "worker-*"))
		must(w.t, err)
		offline, _ := w.invite(nil, "worker-1", false)
		must(w.t, w.command(nil, func(_ context.Context, o *authority.Editor) error {
			return o.SyncWithNode(server.node.Cluster.Identity())
		}))
		if _, err := w.enroll("worker-1", w.newAddress(), true, offline); err == nil || !strings.Contains(err.Error(), "has that name already") {
			w.t.Errorf("a second machine: got %v, want a name conflict", err)
		}
		w.expectRecovery()
		w.expectExactList(server)
	})
}

// The home's entries arrive before the edition that the leaf needs to verify them.
func TestLeafListsANodeAnnouncedBeforeItsInvitation(t *testing.T) {
	simulate(t, func(w *world) {
		server := w.startFirst("server")
		laptop := w.add(server, "laptop", false, true)

		// The laptop needs a round trip to fetch the edition, while the entry is already in transit.
		invitation, _ := w.invite(nil, "member", false)
		defer w.net.Add(simnet.Fault{Latency: 300 * time.Millisecond, Hits: func(a, b netip.Addr) bool { return a == laptop.ip || b == laptop.ip }})()
		edition := w.unionOf(backUp(w.t, w.ca)).MissingFrom(nil)
		_, err := friend.Of(server.node.Cluster.Identity()).Charter.Merge(edition)
		must(w.t, err)
		member, err := w.enroll("member", w.newAddress(), false, invitation)
		must(w.t, err)
		w.await("the entry is rejected", func() error {
			if !strings.Contains(w.log.String(), "rejected a home's report") {
				return errors.New("the laptop has not rejected it")
			}
			return nil
		})
		w.await("the entry is sent again", func() error {
			if !laptop.lists(member) {
				return errors.New("the laptop does not list the member")
			}
			return nil
		})
		w.sync(server)
		w.expectRecovery()
	})
}

package authority

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
)

// fakeCluster is one issuer without a network, with canned reports about other members.
type fakeCluster struct {
	fakeAgent
	t      *testing.T
	signer *pki.Authority
	nodes  []trust.Report
	notes  strings.Builder // notices printed by the latest command
}

// newFakeCluster also returns the directory of the CA.
func newFakeCluster(t *testing.T) (*fakeCluster, string) {
	o, host1 := newCluster(t)
	o.Close()
	o.lock = nil
	return &fakeCluster{shown: host1, own: host1, t: t, signer: o.signer}, o.dir
}

func (c *fakeCluster) state() *charter.State { return friend.Of(c.own).Charter.State() }

func (c *fakeCluster) Charter(ctx context.Context, call admin.CharterCall) (admin.CharterAnswer, error) {
	answer := must(c.fakeAgent.Charter(ctx, call))
	_, err := friend.Of(c.own).Charter.Merge(must(charter.ParseBundle(call.Signed)))
	answer.Bundle = c.state().MissingFrom(nil).Public().Encode()
	answer.Self.Confirmed = !c.state().LacksGossipKey()
	answer.Self.Addr, answer.Self.Started = "192.0.2.1:7946", time.Now().Add(-time.Hour)
	answer.Nodes = c.nodes
	return answer, err
}

// offline runs command on the CA in dir, as if no node were reachable.
func (c *fakeCluster) offline(dir string, command func(*Editor)) {
	c.notes.Reset()
	o := must(Open(c.t.Context(), dir, c.signer, func(format string, args ...any) { fmt.Fprintf(&c.notes, format+"\n", args...) }))
	defer o.Close()
	o.GoOffline(errors.New("no agent runs"))
	command(o)
}

func (c *fakeCluster) online(dir string, command func(*Editor)) {
	c.offline(dir, func(o *Editor) {
		o.offline = nil
		must(0, o.Connect(c.t.Context(), c))
		must(0, o.Offline())
		command(o)
	})
}

func (c *fakeCluster) noted(words ...string) {
	c.t.Helper()
	for _, word := range words {
		if !strings.Contains(c.notes.String(), word) {
			c.t.Errorf("no %q in the notes:\n%s", word, &c.notes)
		}
	}
}

func (c *fakeCluster) sync(o *Editor) { must(0, must(o.Sync(c.t.Context())).Unpublished) }

func (c *fakeCluster) revoke(names ...string) func(*Editor) {
	return func(o *Editor) { must(o.Revoke(c.t.Context(), names)) }
}

func request(name string) Request {
	return Request{Until: time.Now().Add(time.Hour), Seeds: []string{"seed.test"}, Names: []string{name}}
}

func (c *fakeCluster) invite(o *Editor, r Request) charter.Invitation {
	invitations, _, err := o.Invite(c.t.Context(), r)
	return must(invitations, err)[0]
}

// join enrolls a node with a new invitation for a name or pattern, and returns its certificate.
func (c *fakeCluster) join(dir string, r Request, name string) (nodeCert *charter.NodeCert) {
	c.online(dir, func(o *Editor) {
		_, key, _ := ed25519.GenerateKey(nil)
		application := c.invite(o, r).Apply(name, charter.KeyOf(key.Public()))
		issued, _, err := friend.Of(c.own).Charter.Issue(application)
		nodeCert = must(issued, err)
	})
	c.nodes = append(c.nodes, trust.Report{Name: name, Status: stateAlive, Confirmed: true, Certificate: nodeCert.DER()})
	return nodeCert
}

func copyOf(t *testing.T, dir string) string {
	copied := t.TempDir()
	must(0, os.CopyFS(copied, os.DirFS(dir)))
	return copied
}

func rowOf(o *Editor, name string) Row {
	rows := o.List()
	return rows[slices.Index(namesOf(rows), name)]
}

func TestPendingInvitationNeverTakesAUsedName(t *testing.T) {
	for _, test := range []struct {
		invited  string
		isMember bool
	}{{"db1", false}, {"db*", true}} {
		t.Run(test.invited, func(t *testing.T) {
			c, dir := newFakeCluster(t)
			stale := copyOf(t, dir)
			nodeCert := c.join(dir, request(test.invited), "db1")
			if !test.isMember {
				c.nodes = nil
			}
			var conflicting, harmless charter.Invitation
			c.offline(stale, func(o *Editor) { conflicting = c.invite(o, request("db1")) })
			c.offline(stale, func(o *Editor) { harmless = c.invite(o, request("db2")) })
			c.offline(stale, c.revoke("node:thief"))

			c.online(stale, c.sync)
			c.noted("discarded the unpublished invitation for db1", "the invitation for db2, the revocation of thief")
			inForce := c.state().Charter()
			_, hasConflicting := inForce.Grants[conflicting.Grant()]
			_, hasHarmless := inForce.Grants[harmless.Grant()]
			if hasConflicting || !hasHarmless || inForce.Revoked["thief"] == 0 || c.state().Forked() || c.state().LacksGossipKey() {
				t.Errorf("got the charter %+v, want the harmless invitation and the revocation only", inForce)
			}
			must(c.state().Check(nodeCert))
		})
	}
}

func TestPendingInvitationReplacesARevokedNode(t *testing.T) {
	c, dir := newFakeCluster(t)
	c.join(dir, request("db1"), "db1")
	var replacement charter.Invitation
	c.offline(dir, c.revoke("db1"))
	c.offline(dir, func(o *Editor) { replacement = c.invite(o, request("db1")) })
	c.online(dir, c.sync)
	if _, published := c.state().Charter().Grants[replacement.Grant()]; !published {
		t.Errorf("the invitation was dropped:\n%s", &c.notes)
	}
}

func TestReadingPublishesNothingAndStoresWhatItLearns(t *testing.T) {
	c, dir := newFakeCluster(t)
	stale := copyOf(t, dir)
	c.join(dir, request("w-*"), "w-1")
	c.join(dir, request("db1"), "db1")
	c.online(stale, func(*Editor) {})
	c.offline(stale, c.revoke("db1", "w-*"))
	before := c.state().Digest()
	c.online(stale, func(o *Editor) {
		for name, want := range map[string]bool{"db1": true, "w-*": true, "w-1": true, "host1": false} {
			if row := rowOf(o, name); row.Pending != want {
				t.Errorf("got %+v, want Pending=%v", row, want)
			}
		}
	})
	if c.state().Digest() != before {
		t.Error("a read-only command published changes")
	}
	c.online(stale, func(o *Editor) { c.invite(o, request("other")) })
	c.noted("published the pending", "the revocation of db1")
}

func TestSyncSignsOnlyIfNeeded(t *testing.T) {
	c, dir := newFakeCluster(t)
	second := copyOf(t, dir)
	c.online(dir, c.revoke("node:a"))
	digest, key := c.state().Digest(), c.state().GossipKey()
	c.online(copyOf(t, second), c.sync) // that copy lacks the gossip key, but the cluster has it
	if c.state().Digest() != digest || !bytes.Equal(c.state().GossipKey(), key) {
		t.Error("a sync without changes modified the charter")
	}

	c.offline(second, c.revoke("node:b"))
	c.online(second, c.sync)
	if revoked := c.state().Charter().Revoked; c.state().Forked() || len(revoked) != 2 {
		t.Errorf("after a fork, the cluster revokes %v, want both nodes", revoked)
	}

	c.offline(second, func(o *Editor) {
		c.revoke("node:c")(o)
		must(friend.Of(c.own).Charter.Merge(o.draft.State().MissingFrom(nil).Public()))
	})
	c.online(dir, c.sync)
	if c.state().LacksGossipKey() {
		t.Error("a gossip key that nobody has was not replaced")
	}
}

func TestOfflineCommandsMakeNoClaimsAboutTheCluster(t *testing.T) {
	c, dir := newFakeCluster(t)
	c.offline(dir, c.revoke("host1"))
	c.noted("the cluster was not queried")
	c.offline(dir, func(o *Editor) {
		_, _, err := o.Invite(t.Context(), request("host1"))
		if err == nil || !strings.Contains(err.Error(), "the cluster was not queried") {
			t.Error(err)
		}
	})
}

func TestSyncAddsTheKeysOfAMassEnrollment(t *testing.T) {
	c, dir := newFakeCluster(t)
	r := request("device-0")
	for n := 1; n < 150; n++ {
		r.Names = append(r.Names, fmt.Sprint("device-", n))
	}
	c.online(dir, func(o *Editor) {
		invitations, _, err := o.Invite(t.Context(), r)
		for _, i := range must(invitations, err) {
			key, _, _ := ed25519.GenerateKey(nil)
			_, _, err := friend.Of(c.own).Charter.Issue(i.Apply(i.Name, charter.KeyOf(key)))
			must(0, err)
		}
	})
	unlisted := func() (count int) {
		for _, g := range c.state().Charter().Grants {
			if len(g.Keys) == 0 {
				count++
			}
		}
		return count
	}

	c.online(dir, c.revoke("device-7"))
	backlog := unlisted()
	c.noted(fmt.Sprintf("omits the keys of %d enrolled nodes", backlog), "parley ca sync")

	c.nodes = []trust.Report{{Name: "device-8", Status: stateAlive, Error: "it does not respond"}}
	c.online(dir, c.sync)
	c.noted("until all live nodes have confirmed")
	if unlisted() != backlog {
		t.Error("the keys were published while a node lacked the revocation")
	}

	c.nodes = nil
	c.online(dir, c.sync)
	if unlisted() > 0 {
		t.Errorf("the charter still lacks %d keys", unlisted())
	}
	digest := c.state().Digest()
	if c.online(dir, c.sync); c.state().Digest() != digest {
		t.Error("a repeated sync signed another edition")
	}
}

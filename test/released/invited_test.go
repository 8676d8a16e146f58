//go:build integration

package released

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// invited.tar.gz contains the CA directory "ca", and the data directories of the issuers node1 and node2 and of the
// revoked node "stolen". The nodes ran with the flags of [startInvited].
//
// The map "flags" contains uploads = 20 and the deleted key "gone", and the map "sessions" contains s1 = "a". The files
// done.id, waiting.id and delayed.id hold the IDs of jobs in node1's outbox. workers.invitation admits nodes named
// worker-*, and the policy allows those nodes only requests on the topic "up".

// tenYears is the retention period of the sessions and job results in the archives.
const tenYears = 87600 * time.Hour

func readLine(t *testing.T, path ...string) string {
	return strings.TrimSpace(string(readFile(t, path...)))
}

func readCertificate(t *testing.T, path ...string) *x509.Certificate {
	block, _ := pem.Decode(readFile(t, path...))
	certificate, err := x509.ParseCertificate(block.Bytes)
	check(t, err)
	return certificate
}

// The archived cluster restarts both while its node certificates are valid and after they have all expired.
func TestStoredInvitedCluster(t *testing.T) {
	t.Parallel()
	eachOf(t, withInvitations, func(t *testing.T, r release) {
		for name, sinceExpiry := range map[string]time.Duration{"valid": -20 * 24 * time.Hour, "expired": 400 * 24 * time.Hour} {
			t.Run(name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					dir := t.TempDir()
					r.unpack(t, "invited.tar.gz", dir)
					time.Sleep(time.Until(readCertificate(t, dir, "node1", "identity", "node.crt").NotAfter.Add(sinceExpiry)))
					resumeInvitedCluster(t, dir)
				})
			})
		}
	})
}

func resumeInvitedCluster(t *testing.T, dir string) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	nodes, handler := parleytest.New(t), new(recorder)
	config := func(name string) parley.Config {
		return parley.Config{
			Name: name, DataDir: filepath.Join(dir, name), Identity: filepath.Join(dir, name, "identity"),
			Handler: harness.Echo, InboxHandler: handler, Outbox: outbox.Config{KeepResults: tenYears},
		}
	}
	one, two := nodes.Start(config("node1")), nodes.Start(config("node2"))
	for _, node := range []*parley.Node{one, two} {
		if expiry := node.Cluster.Identity().Certificate().NotAfter; expiry.Before(time.Now()) {
			t.Errorf("%s runs with a certificate that expired at %v", node.Name(), expiry)
		}
		flags, err := parley.ShareMap[int](node, "flags")
		check(t, err)
		check(t, flags.SetDefault("gone", 1)) // the stored deletion takes precedence over this default
		sessions, err := parley.ShareMapWith[string](node, "sessions", parley.MapOptions{MaxAge: tenYears})
		check(t, err)
		uploads, _ := flags.Get("uploads")
		if session, _ := sessions.Get("s1"); uploads != 20 || flags.Len() != 1 || session != "a" {
			t.Errorf("%s has %d flags, uploads = %d and s1 = %q", node.Name(), flags.Len(), uploads, session)
		}
	}

	id := func(file string) outbox.ID {
		id, err := outbox.ParseID(readLine(t, dir, file))
		check(t, err)
		return id
	}
	if job, err := one.Outbox.Job(id("done.id")); err != nil || strings.TrimSpace(string(job.Result)) != "WAS DONE" {
		t.Errorf("the finished job is %+v, %v", job, err)
	}
	check(t, two.Enter("@late"))
	if job, err := one.Outbox.Wait(ctx, id("waiting.id")); err != nil || job.State != outbox.JobDone {
		t.Errorf("the waiting job is %+v, %v", job, err)
	}
	if job, err := one.Outbox.Job(id("delayed.id")); err != nil || job.State != outbox.JobDelayed {
		t.Errorf("the delayed job is %+v, %v", job, err)
	}
	if got := handler.all(); len(got) != 1 || string(got[0].Body) != "is waiting" {
		t.Errorf("the handler got %v", got)
	}

	invited := config("worker-1")
	invited.Invitation = readLine(t, dir, "workers.invitation")
	worker := nodes.Start(invited)
	_, err := worker.Mail.Request(ctx, "node1", "up", nil)
	check(t, err)
	if _, err := worker.Mail.Request(ctx, "node1", "down", nil); !errors.Is(err, unicast.ErrForbidden) {
		t.Errorf("a request that the stored policy forbids returned %v, want ErrForbidden", err)
	}

	stolen, err := parley.Start(nodes.Config(config("stolen")))
	if err == nil {
		defer stolen.Close()
		err = stolen.Join(ctx)
	}
	if !errors.Is(err, identity.ErrRevoked) {
		t.Errorf("starting and joining the revoked node returned %v, want ErrRevoked", err)
	}
}

// startInvited starts an agent from its data directory in invited.tar.gz.
func startInvited(m *harness.Machine, program, name string, flags ...string) *harness.Agent {
	return releasedAgent(m, program, name, append(flags, "--data-dir", name,
		"--map", "flags", "--map", "sessions:"+tenYears.String(), "--keep-results", tenYears.String())...)
}

// Current agents and CA commands work with the files in invited.tar.gz.
func TestStoredInvitedAgents(t *testing.T) {
	t.Parallel()
	eachOf(t, withInvitations, func(t *testing.T, r release) { runInvitedAgents(t, r, harness.Build(t), harness.Build(t)) })
}

// The cluster in invited.tar.gz also works while only one of its two nodes is upgraded.
func TestInvitedClusterWithAReleasedNode(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	for name, programs := range map[string][2]string{"released sender": {released, current}, "released receiver": {current, released}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runInvitedAgents(t, latest, programs[0], programs[1])
		})
	}
}

// runInvitedAgents runs node1 with the first program and node2 with the second.
func runInvitedAgents(t *testing.T, r release, first, second string) {
	m := newMachine(t, "parley")
	r.unpack(t, "invited.tar.gz", m.Dir)
	if time.Now().Before(readCertificate(t, m.Dir, "ca", "ca.crt").NotBefore) {
		t.Skip("the clock is earlier than the stored CA certificate")
	}
	one := startInvited(m, first, "node1")
	two := startInvited(m, second, "node2", "--join", one.Addr)
	one.WaitStatus("alive", "node2")

	contains(t, two.Parley("map", "get", "flags", "uploads").End(0), "20")
	contains(t, two.Parley("map", "get", "sessions", "s1").End(0), `"a"`)
	watch := two.Parley("map", "watch", "sessions")
	one.Parley("map", "set", "sessions", "s2", "2").End(0)
	watch.Await("s2")

	contains(t, one.Parley("outbox", "result", readLine(t, m.Dir, "done.id")).End(0), "WAS DONE")
	two.Parley("listen", "--group", "late", "--topic", "late", "--exec", "tr a-z A-Z").Await("listening")
	contains(t, one.Parley("outbox", "result", readLine(t, m.Dir, "waiting.id")).End(0), "IS WAITING")

	contains(t, one.Parley("ca", "list", "--ca", "ca").End(0), "revoked", "worker-*")
	one.Parley("ca", "revoke", "--ca", "ca", "worker-*").End(0)
}

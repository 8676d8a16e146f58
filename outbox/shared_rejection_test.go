package outbox_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

const webOrigin = "web1 1f role=web"

func onSecuredFarm(t *testing.T, test func(*testing.T, *farm)) {
	synctest.Test(t, func(t *testing.T) {
		f := &farm{Cluster: parleytest.NewSecured(t), t: t, dir: t.TempDir()}
		f.hostShared(f.Start(f.config("front")))
		test(t, f)
	})
}

// workerWithPolicy starts a worker whose jobs take ten seconds.
func (f *farm) workerWithPolicy(name, policy string) *parley.Node {
	cfg := f.config(name)
	cfg.Inbox.OutboxAt = "front,successor,third"
	cfg.Handler = unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
		await.Sleep(ctx, 10*time.Second)
		return nil, ctx.Err()
	})
	worker := f.enter(cfg)
	f.setPolicy(worker, policy)
	return worker
}

func (f *farm) setPolicy(n *parley.Node, policy string) {
	id := n.Cluster.Identity()
	err := os.WriteFile(filepath.Join(id.Dir(), pki.FilePolicy), []byte(policy), 0o600)
	if _, reloadErr := id.Reload(); errors.Join(err, reloadErr) != nil {
		f.t.Fatal(err, reloadErr)
	}
}

func (f *farm) wantStateAfter(d time.Duration, state outbox.JobState, why string, ids ...outbox.ID) {
	f.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	for _, id := range ids {
		if job, err := f.front.Job(id); err != nil || job.State != state || !strings.Contains(job.Text, why) {
			f.t.Fatalf("got %s (%s), %v; want %s (%s)", job.State, job.Text, err, state, why)
		}
	}
}

func TestJobsWaitWhileThePolicyRejectsTheNewServer(t *testing.T) {
	onSecuredFarm(t, func(t *testing.T, f *farm) {
		const policy = "tag:role=web outbox job\nnode:front outbox job\n"
		worker := f.workerWithPolicy("w1", policy)
		running := f.putFrom(webOrigin, "job", "x", outbox.Options{Once: true})
		time.Sleep(5 * time.Second)
		f.Kill("front")
		f.front.Close()
		f.hostShared(f.Start(f.config("successor")))
		once := f.putFrom(webOrigin, "job", "x", outbox.Options{Once: true})
		limited := f.putFrom(webOrigin, "job", "x", outbox.Options{Attempts: 1})

		f.wantStateAfter(10*time.Minute, outbox.JobWaiting, "successor hosts the shared outbox", once, limited)
		if job, _ := f.front.Job(running); job.State == outbox.JobFailed || !strings.Contains(job.Text, "its policy does not allow") {
			t.Errorf("the job that was running is %s (%s)", job.State, job.Text)
		}
		f.setPolicy(worker, policy+"node:successor outbox job\n")
		f.wantStateAfter(time.Minute, outbox.JobDone, "", running, once, limited)
	})
}

func TestJobWaitsForTheOnlyWorkerThatAllowsItsOrigin(t *testing.T) {
	onSecuredFarm(t, func(_ *testing.T, f *farm) {
		worker := f.workerWithPolicy("w1", "tag:role=web outbox job\n")
		f.workerWithPolicy("w2", "node:front outbox job\n")
		time.Sleep(5 * time.Second)
		var ids []outbox.ID
		for range 8 { // some go to each worker first
			ids = append(ids, f.putFrom(webOrigin, "job", "x", outbox.Options{Once: true}))
		}
		f.wantStateAfter(10*time.Minute, outbox.JobWaiting, "", ids...)
		f.setPolicy(worker, "node:* outbox job\n")
		f.wantStateAfter(5*time.Minute, outbox.JobDone, "", ids...)
	})
}

func TestJobLeavesAWorkerThatRestartsWithoutTheServer(t *testing.T) {
	onSecuredFarm(t, func(t *testing.T, f *farm) {
		const policy = "node:* outbox job\n"
		f.workerWithPolicy("w1", policy)
		plain := f.putFrom(webOrigin, "job", "x", outbox.Options{})
		once := f.putFrom(webOrigin, "job", "x", outbox.Options{Once: true})
		f.wantStateAfter(5*time.Second, outbox.JobRunning, "", plain, once)
		f.Kill("w1")
		withoutFlag := f.config("w1")
		withoutFlag.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		f.Start(withoutFlag)
		f.workerWithPolicy("w2", policy)

		f.wantStateAfter(10*time.Minute, outbox.JobDone, "", plain)
		f.wantStateAfter(0, outbox.JobWaiting, "w1 has the job, but rejects", once)
	})
}

func TestRunningJobOutlastsItsTTLWhileItsWorkerRejectsTheServer(t *testing.T) {
	onSecuredFarm(t, func(t *testing.T, f *farm) {
		worker := f.workerWithPolicy("w1", "node:front outbox job\ntag:role=web outbox job\n")
		id := f.putFrom(webOrigin, "job", "x", outbox.Options{TTL: 5 * time.Minute})
		time.Sleep(5 * time.Second)
		f.Kill("front")
		f.front.Close()
		f.hostShared(f.Start(f.config("successor")))
		f.wantStateAfter(20*time.Minute, outbox.JobWaiting, "rejects the request of successor", id)
		f.setPolicy(worker, "node:* outbox job\n")
		f.wantStateAfter(time.Minute, outbox.JobDone, "", id)
	})
}

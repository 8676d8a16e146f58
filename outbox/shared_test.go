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
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// hostShared opens the shared outbox on n and makes it the farm's sender.
func (f *farm) hostShared(n *parley.Node) {
	f.t.Helper()
	cfg := f.config(n.Name())
	cfg.Outbox.Logger = cfg.Logger
	friend.Of(&cfg.Outbox).SharedOutbox = true
	box, err := outbox.Open(filepath.Join(f.dir, "shared"), n.Mail, n.Cluster, cfg.Outbox)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { box.Close() })
	f.front = box
}

func (f *farm) putFrom(origin, topic, body string, opts outbox.Options) outbox.ID {
	f.t.Helper()
	id, err := friend.Of(f.front).Put(f.t.Context(), "@workers", topic, []byte(body), opts, wiring.PutOptions{Origin: origin})
	if err != nil {
		f.t.Fatal(err)
	}
	return id
}

func TestAnotherHostContinuesSharedJobs(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.hostShared(f.Node("front"))
		f.worker("w1", 3, func(ctx context.Context, m unicast.Message) error {
			if m.From != "web1" {
				t.Errorf("the handler sees %s as the sender, want web1", m.From)
			}
			d, _ := time.ParseDuration(string(m.Body))
			return takes(d)(ctx, m)
		})
		once := outbox.Options{Once: true, Result: true}
		ids := map[string]outbox.ID{}
		for _, body := range []string{"2s", "50s", "50m"} {
			ids[body] = f.putFrom("web1", "job", body, once)
		}
		time.Sleep(time.Second)
		f.Kill("front")
		f.front.Close()
		time.Sleep(3 * time.Second)

		f.hostShared(f.Start(f.config("successor")))
		for _, body := range []string{"2s", "50s"} {
			if job, err := f.front.Wait(t.Context(), ids[body]); err != nil || string(job.Result) != "w1: "+body {
				t.Errorf("job %s = %+v, %v, want the result from w1", body, job, err)
			}
		}
		e, err := f.front.Remove(t.Context(), ids["50m"])
		if err != nil || !e.Cancelled || friend.Of(f.front).Origin(&e) != "web1" {
			t.Errorf("Remove = %+v, %v, want Cancelled with the origin web1", e, err)
		}
		if runs := f.ran(""); len(runs) != 3 {
			t.Errorf("runs = %v, want 3", runs)
		}
	})
}

func TestWorkerAuthorizesHostAndOrigin(t *testing.T) {
	for _, c := range []struct {
		name, outboxAt, policy string
		state                  outbox.JobState
		why                    string
	}{
		{"both allowed", "front", "node:front outbox job\ntag:role=web outbox job\n", outbox.JobDone, ""},
		{"only the host", "front", "node:front outbox job\n", outbox.JobFailed, "stored by web1"},
		{"only the origin", "front", "node:front outbox other\ntag:role=web outbox job\n", outbox.JobWaiting, "front hosts the shared outbox"},
		{"another host", "other", "node:* outbox job\n", outbox.JobWaiting, "the same --outbox-at as front"},
		{"one of the servers", "other, front,third", "node:* outbox job\n", outbox.JobDone, ""},
		{"other servers", "front1,front2,front3", "node:* outbox job\n", outbox.JobWaiting, "the same --outbox-at as front"},
		{"no host", "", "node:* outbox job\n", outbox.JobWaiting, "the same --outbox-at as front"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &farm{Cluster: parleytest.NewSecured(t), t: t, dir: t.TempDir()}
				f.hostShared(f.Start(f.config("front")))
				cfg := f.config("w1")
				cfg.Inbox.OutboxAt = c.outboxAt
				cfg.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
				worker := f.enter(cfg).Cluster.Identity()
				err := os.WriteFile(filepath.Join(worker.Dir(), pki.FilePolicy), []byte(c.policy), 0o600)
				if _, reloadErr := worker.Reload(); errors.Join(err, reloadErr) != nil {
					t.Fatal(err, reloadErr)
				}

				id := f.putFrom("web1 1f role=web", "job", "x", outbox.Options{Attempts: 1})
				time.Sleep(10 * time.Second)
				synctest.Wait()
				job, err := f.front.Job(id)
				for retries := 0; job.State == outbox.JobRunning && retries < 10; retries++ { // an attempt is in flight
					time.Sleep(10 * time.Millisecond)
					job, err = f.front.Job(id)
				}
				if err != nil || job.State != c.state || !strings.Contains(job.Text, c.why) {
					t.Errorf("got %s (%s), %v; want %s (%s)", job.State, job.Text, err, c.state, c.why)
				}
			})
		})
	}
}

func TestSharedKeysSpanOriginsButNotTopics(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.hostShared(f.Node("front"))
		keyed := outbox.Options{Key: "nightly"}
		first := f.putFrom("web1", "report", "x", keyed)
		if second := f.putFrom("web2", "report", "x", keyed); second != first {
			t.Errorf("one key stored %v and %v", first, second)
		}
		if f.putFrom("web2", "backup", "x", keyed) == first {
			t.Error("the key found a job on another topic")
		}
		if _, err := f.front.Remove(t.Context(), first); err != nil || f.putFrom("web3", "report", "x", keyed) == first {
			t.Errorf("removing the job did not release its key: %v", err)
		}
		withResult := f.putFrom("web1", "report", "x", outbox.Options{Result: true})
		if !protocol.IsSharedJob(first.Seq) || protocol.HasJobOptions(first.Seq) || !protocol.HasJobOptions(withResult.Seq) {
			t.Errorf("the IDs %v and %v are classified wrongly", first, withResult)
		}
	})
}

func TestLargestSharedJobIsDelivered(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		f.hostShared(f.Node("front"))
		f.worker("w1", 64, takes(time.Second))
		for range 64 { // their acknowledgments accompany the next job
			f.putFrom("web1", "job", "x", outbox.Options{})
		}
		f.flush(time.Minute)

		headers, err := codec.NewHeaders("h", strings.Repeat("v", 1000))
		if err != nil {
			t.Fatal(err)
		}
		put := func(size int) (outbox.ID, error) {
			return friend.Of(f.front).Put(codec.WithHeaders(t.Context(), headers), "@workers", strings.Repeat("t", 255), make([]byte, size),
				outbox.Options{Key: strings.Repeat("k", 64), Attempts: 1, Result: true}, wiring.PutOptions{Origin: "web1 1f a=" + strings.Repeat("b", 900)})
		}
		_, err = put(1 << 20)
		limit, ok := errors.AsType[*codec.LimitError](err)
		if !ok {
			t.Fatalf("oversized job: got %v, want a LimitError", err)
		}
		id, err := put(limit.Limit)
		if job, _ := f.front.Wait(t.Context(), id); job.State != outbox.JobDone {
			t.Errorf("job at the limit = %+v, %v, want JobDone", job, err)
		}
	})
}

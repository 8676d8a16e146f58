package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestTopicsInBackoffDoNotBlockOthers(t *testing.T) {
	for name, c := range map[string]struct {
		tasks, topics, messages int
		err                     error
	}{
		"no listener, long topics": {8, 2, 12, unicast.ErrNoListener},
		"no listener, many topics": {8, 12, 12, unicast.ErrNoListener},
		"failing":                  {48, 1, 50, errors.New("no good")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
				cfg := f.config("front")
				outbox.LimitTasks(&cfg.Outbox, c.tasks)
				f.front = f.Start(cfg).Outbox
				var repaired atomic.Bool
				w1 := f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
					if m.Topic == "job" || repaired.Load() {
						return nil
					}
					return c.err
				})
				for i := range c.messages {
					f.put("@workers", fmt.Sprint("bad.", i%c.topics), "bad", outbox.Options{})
				}
				time.Sleep(time.Second)
				f.putJobs(10)
				time.Sleep(time.Second)
				if n := f.front.Stats().Delivered; n != 10 {
					t.Errorf("%d of 10 messages of another topic were delivered", n)
				}
				if n := len(f.ran("bad")); n > 10*c.messages {
					t.Errorf("%d attempts for %d messages, want at most 10 each", n, c.messages)
				}
				repaired.Store(true)
				f.flush(time.Minute)
				if n := f.effectsAt(w1)["bad"]; n != c.messages {
					t.Errorf("%d messages took effect, want %d", n, c.messages)
				}
			})
		})
	}
}

func TestGroupDeadLettersWhatThePolicyRejects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
		ca, err := pki.NewAuthority("test", pki.AuthorityConfig{})
		if err != nil {
			t.Fatal(err)
		}
		secured := func(name string) parley.Config {
			const policy = "node:w1 enter workers\nnode:front outbox job\nnode:front publish news\n"
			cfg := f.config(name)
			cfg.Identity, cfg.Outbox.MaxAttempts = t.TempDir(), 2
			cfg.Handler = unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
				if m.Topic != "job" {
					t.Errorf("%s reached the handler", m.Topic)
				}
				return nil, nil
			})
			_, err := ca.Issue(cfg.Identity, name, pki.Leaf{})
			if err := errors.Join(err,
				os.WriteFile(filepath.Join(cfg.Identity, pki.FileGossipKeys), []byte(strings.Repeat("A", 43)+"=\n"), 0o600),
				os.WriteFile(filepath.Join(cfg.Identity, pki.FilePolicy), []byte(policy), 0o600),
			); err != nil {
				t.Fatal(err)
			}
			return cfg
		}
		f.front = f.Start(secured("front")).Outbox
		f.enter(secured("w1"))
		rejected := []outbox.ID{
			f.put("@workers", "secret", "gets no slot", outbox.Options{}),
			f.put("@workers", "secret", "nor does this", outbox.Options{Once: true}),
			f.put("@workers", "news", "gets a slot, as a publication would", outbox.Options{}),
		}
		f.putJobs(1)
		f.flush(time.Minute)
		for _, id := range rejected {
			if e := f.show(id); e.Reason != outbox.Failed || e.MaybeHandled || !strings.Contains(e.Text, "policy") || !strings.Contains(e.Text, "w1") {
				t.Errorf("got %+v, want Failed by w1's policy, without MaybeHandled", e)
			}
		}
		if s := f.front.Stats(); s.Delivered != 1 {
			t.Errorf("stats = %+v, want Delivered 1", s)
		}
	})
}

func TestGroupIsServedFromAFullDisk(t *testing.T) {
	disk := outbox.SmallDisk(t, "16m")
	synctest.Test(t, func(t *testing.T) {
		f := &farm{Cluster: parleytest.New(t), t: t, dir: t.TempDir()}
		cfg := f.config("front")
		cfg.DataDir = filepath.Join(disk, "front")
		front := f.Start(cfg)
		f.front = front.Outbox
		const jobs = 60
		for i := range jobs {
			f.put("@workers", "job", fmt.Sprint(i, strings.Repeat("x", 30_000)), outbox.Options{Once: true})
		}
		if err := front.Close(); err != nil {
			t.Fatal(err)
		}
		outbox.Fill(t, disk)
		f.front = f.Start(cfg).Outbox
		f.worker("w1", 32, takes(time.Second))
		f.flush(10 * time.Minute)
		if s := f.front.Stats(); s.Delivered != jobs || len(f.runs) != jobs {
			t.Errorf("%d runs, stats = %+v, want 60 runs and Delivered 60", len(f.runs), s)
		}
	})
}

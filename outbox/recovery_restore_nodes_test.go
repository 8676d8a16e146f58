package outbox_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// TestRestoreAnEarlierCopy restores the sender, the receiver or both from one backup, twice. Each kind of job
// that is stored afterwards runs once and gets its own result, and no ID is used for two jobs.
func TestRestoreAnEarlierCopy(t *testing.T) {
	for _, restored := range [][]string{{"front"}, {"w1"}, {"front", "w1"}} {
		t.Run(strings.Join(restored, "+"), func(t *testing.T) {
			toNodeAndGroup(t, func(t *testing.T, f *farm, to string) { testRestore(t, f, to, restored) })
		})
	}
}

func testRestore(t *testing.T, f *farm, to string, restored []string) {
	startWorker := func() {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			if strings.HasSuffix(string(m.Body), "retried") && len(f.ran(string(m.Body))) == 1 {
				return outbox.ErrNever
			}
			return nil
		})
	}
	issued := make(map[outbox.ID]bool)
	issue := func(id outbox.ID) outbox.ID {
		if issued[id] {
			t.Errorf("%v is issued twice", id)
		}
		issued[id] = true
		return id
	}
	// runJobs stores the jobs while the worker is down, starts it, and returns all IDs.
	runJobs := func(round string) (ids []outbox.ID) {
		kinds := []string{"plain", "result", "delayed", "keyed", "once", "retried"}
		options := []outbox.Options{{}, withResult, {At: time.Now().Add(time.Second), Result: true}, {Key: round}, {Once: to != "w1"}, {}}
		for i, kind := range kinds {
			ids = append(ids, issue(f.put(to, "job", round+" "+kind, options[i])))
		}
		startWorker()
		for i, kind := range kinds {
			body, runs := round+" "+kind, 1
			if kind == "retried" {
				f.wait(ids[i])
				id, err := f.front.Retry(t.Context(), ids[i])
				if err != nil {
					t.Fatal(err)
				}
				ids, runs = append(ids, issue(id)), 2
			}
			j := f.wait(ids[i])
			if j.State != outbox.JobDone || len(f.ran(body)) != runs || options[i].Result && string(j.Result) != "w1: "+body {
				t.Errorf("%q is %s with the result %q after %d runs, want done after %d: %s", body, j.State, j.Result, len(f.ran(body)), runs, j.Text)
			}
		}
		return ids
	}
	stopAll := func() {
		f.Stop("w1")
		f.Stop("front")
	}

	runJobs("first")
	f.Stop("w1")
	old := issue(f.put(to, "job", "in the backup", outbox.Options{}))
	f.Stop("front")
	backup := t.TempDir()
	if err := os.CopyFS(backup, os.DirFS(f.dir)); err != nil {
		t.Fatal(err)
	}
	f.startFront()
	later := runJobs("second")
	for _, round := range []string{"third", "fourth"} {
		stopAll()
		for _, node := range restored {
			dir := filepath.Join(f.dir, node)
			if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(filepath.Join(backup, node)))); err != nil {
				t.Fatal(err)
			}
		}
		f.startFront()
		ids := runJobs(round)
		if j := f.wait(old); j.State != outbox.JobDone {
			t.Errorf("the job in the backup is %s, want done: %s", j.State, j.Text)
		}
		for _, id := range later {
			if j, err := f.front.Job(id); slices.Contains(restored, "front") && !errors.Is(err, outbox.ErrNotFound) {
				t.Errorf("%v was issued after the backup, and is reported as %s: %v", id, j.State, err)
			}
		}
		later = append(later, ids...)
	}
	bodies := make(map[codec.ID]string)
	for _, r := range f.ran("") {
		if other, seen := bodies[r.id]; seen && other != r.body {
			t.Errorf("the handler got one ID for %q and %q", other, r.body)
		}
		bodies[r.id] = r.body
	}
}

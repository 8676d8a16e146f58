package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/storage/memkv"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
)

var silent = slog.New(slog.DiscardHandler)

// lab runs servers with the real engine and the real clients, in simulated time.
type lab struct {
	*parleytest.Cluster
	t       *testing.T
	root    string
	list    string // the --outbox-at of the servers that are started next
	servers map[string]*labServer
	web     *sharedoutbox.Client
	stored  []string // the IDs from put

	wrapJournal func(wiring.Journal) wiring.Journal // lets a test inject a bug
}

type labServer struct {
	*Server
	client    *sharedoutbox.Client
	log       logBuffer
	isFull    atomic.Bool
	isStalled atomic.Bool
	diskSize  atomic.Int64 // 0 is unlimited
	syncDelay atomic.Int64 // a time.Duration

	failedSyncs atomic.Int64 // syncs that failed because of isFull
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

func (b *logBuffer) wantCount(t *testing.T, text string, want int) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if got := strings.Count(b.text.String(), text); got != want {
		t.Errorf("got %q %d times, want %d times, in the log:\n%s", text, got, want, &b.text)
	}
}

func inLab(t *testing.T, test func(*testing.T, *lab)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{Cluster: parleytest.New(t), t: t, root: t.TempDir(), list: "a,b,c", servers: map[string]*labServer{}}
		l.web = l.clientOn(l.Start(parley.Config{Name: "web", Logger: silent}))
		defer func() {
			for name := range l.servers {
				l.kill(name)
			}
		}()
		test(t, l)
	})
}

// withJobs is inLab with three healthy servers that all have the same five jobs.
func withJobs(t *testing.T, test func(*testing.T, *lab)) {
	inLab(t, func(t *testing.T, l *lab) {
		l.start("a", "b", "c")
		l.put(5)
		leader, followers := l.awaitHealthy()
		stored := l.servers[leader].report().Applied
		for _, name := range followers {
			l.eventually(name+" has every job", func() bool { return l.servers[name].report().Applied >= stored })
		}
		test(t, l)
	})
}

func (l *lab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) clientOn(node *parley.Node) *sharedoutbox.Client {
	client, err := sharedoutbox.NewClient(l.t.Context(), replication.Servers(l.list), friend.Of(node.Mail), silent)
	l.must(err)
	l.t.Cleanup(client.Close)
	return client
}

func (l *lab) path(names ...string) string { return newDirectory(l.root).path(names...) }

func (l *lab) start(names ...string) {
	for _, name := range names {
		node := l.Start(parley.Config{Name: name, Logger: silent})
		s := &labServer{client: l.clientOn(node)}
		host := &sharedoutbox.ReplicatedHost{Transport: friend.Of(node.Mail), Policy: access.Receiver{}}
		var err error
		s.Server, err = Start(Config{
			Dir: l.path(name), Servers: replication.Servers(l.list), Timeout: 600 * time.Millisecond,
			Cluster: node.Cluster, Mail: node.Mail, Network: node.Net,
			Logger:     slog.New(slog.NewTextHandler(io.MultiWriter(l.t.Output(), &s.log), nil)).With("node", name),
			OpenEngine: func(j wiring.Journal) (func(), error) { return l.openEngine(node, host, j) },
			Import:     func() (*memkv.Map, error) { return memkv.New(), nil },
			sync:       s.syncFile,
			freeSpace:  s.freeSpace,
			logLimit:   64 << 10,
		})
		l.must(err)
		l.must(host.Serve(s))
		l.servers[name] = s
	}
}

func (s *labServer) freeSpace(dir string) (int64, bool) {
	size := s.diskSize.Load()
	return size - diskUsage(dir), size > 0
}

func diskUsage(dir string) (bytes int64) {
	files, _ := filepath.Glob(filepath.Join(dir, replicaDir, "*"))
	for _, file := range files {
		if info, err := os.Stat(file); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

func (s *labServer) syncFile(file fsutil.File) error {
	time.Sleep(time.Millisecond + time.Duration(s.syncDelay.Load()))
	for s.isStalled.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	if s.isFull.Load() {
		s.failedSyncs.Add(1)
		return syscall.ENOSPC
	}
	if size := s.diskSize.Load(); size > 0 && diskUsage(filepath.Dir(filepath.Dir(file.Name()))) > size {
		return syscall.ENOSPC
	}
	return nil
}

func (l *lab) openEngine(node *parley.Node, host *sharedoutbox.ReplicatedHost, j wiring.Journal) (func(), error) {
	if l.wrapJournal != nil {
		j = l.wrapJournal(j)
	}
	cfg := outbox.Config{Logger: silent}
	friend.Of(&cfg).SharedOutbox, friend.Of(&cfg).Journal = true, j
	box, err := outbox.Open("", node.Mail, node.Cluster, cfg)
	if err != nil {
		return nil, err
	}
	stop := host.Lead(engine{box: box}, friend.Of(box).Confirm)
	return func() {
		stop()
		_ = box.Close()
	}, nil
}

// engine is the part of the agent's adapter that these tests need.
type engine struct {
	sharedoutbox.Store
	box *outbox.Outbox
}

func (e engine) Put(ctx context.Context, m sharedoutbox.Message, body []byte, extra wiring.PutOptions) (string, error) {
	id, err := friend.Of(e.box).Put(ctx, m.To, m.Topic, body, outbox.Options{Once: m.Once, Result: true, At: m.Start(), TTL: m.TTL}, extra)
	switch {
	case errors.Is(err, outbox.ErrDiskFull):
		return "", api.NewFault(api.CodeDiskFull, api.NotDelivered, err.Error(), err)
	case errors.Is(err, outbox.ErrUncertain):
		return "", api.NewFault(api.CodeUnreachable, api.Unknown, err.Error(), err)
	case err != nil:
		return "", api.NewFault(api.CodeUnreachable, api.NotDelivered, err.Error(), err)
	}
	return id.String(), nil
}

func (e engine) Job(_ context.Context, call api.JobCall) (api.Job, error) {
	id, _ := outbox.ParseID(call.ID)
	job, err := e.box.Job(id)
	switch {
	case errors.Is(err, outbox.ErrNotFound):
		return api.Job{}, api.NewFault(api.CodeNoMessage, "", err.Error(), err)
	case err != nil:
		return api.Job{}, api.NewFault(api.CodeUnreachable, "", err.Error(), err)
	}
	return api.Job{ID: call.ID, State: string(job.State), HasResult: job.Result != nil, Result: job.Result, MaybeHandled: job.MaybeHandled}, nil
}

func (l *lab) kill(names ...string) {
	for _, name := range names {
		l.Kill(name)
	}
	for _, name := range names {
		l.servers[name].isStalled.Store(false)
		l.servers[name].Close()
		delete(l.servers, name)
	}
}

func (l *lab) stop(name string) {
	l.servers[name].Close()
	l.Stop(name)
	delete(l.servers, name)
}

func (l *lab) wipe(name string) { l.must(os.RemoveAll(l.path(name))) }

// edit changes a file of a replica in place.
func (l *lab) edit(server, name string, change func([]byte) []byte) {
	path := filepath.Join(l.path(server, replicaDir), name)
	content, err := os.ReadFile(path)
	l.must(err)
	l.must(os.WriteFile(path, change(content), 0o600))
}

func flipBit(content []byte) []byte {
	content[100] ^= 1
	return content
}

func (l *lab) eventually(what string, ok func() bool) {
	l.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			for name, s := range l.servers {
				l.t.Logf("%s: %+v", name, s.Status())
			}
			l.t.Fatal("timed out waiting until " + what)
		}
	}
}

// awaitHealthy waits until exactly the listed servers vote, and all of them know it.
func (l *lab) awaitHealthy() (leader string, followers []string) {
	l.t.Helper()
	names := replication.Servers(l.list)
	l.eventually("the outbox has full redundancy", func() bool {
		return !slices.ContainsFunc(names, func(name string) bool {
			status := l.servers[name].Status()
			leader = status.Leader
			return status.FailureTolerance != len(names)/2 || len(l.servers[name].report().Members) != len(names) || len(status.Servers) != len(names)
		})
	})
	return leader, slices.DeleteFunc(names, func(name string) bool { return name == leader })
}

func (l *lab) tryPut(timeout time.Duration, body []byte) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
	defer cancel()
	id, err := l.web.Put(ctx, sharedoutbox.Message{To: "@g", Topic: "job"}, body, wiring.PutOptions{})
	if err == nil {
		l.stored = append(l.stored, id)
	}
	return err
}

func (l *lab) put(n int) {
	l.t.Helper()
	for i := range n {
		l.must(l.tryPut(30*time.Second, fmt.Append(nil, i)))
	}
}

func (l *lab) job(client *sharedoutbox.Client, id string, timeout time.Duration) (api.Job, error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
	defer cancel()
	return client.Job(ctx, api.JobCall{ID: id})
}

func (l *lab) wantAllJobs() {
	l.t.Helper()
	for _, id := range l.stored {
		_, err := l.job(l.web, id, 30*time.Second)
		l.must(err)
	}
}

// wantUnavailable gives the servers time to elect a leader, and then checks that storing a job fails as NOT DELIVERED
// with the given text.
func (l *lab) wantUnavailable(text string) {
	l.t.Helper()
	time.Sleep(12 * time.Second)
	err := l.tryPut(3*time.Second, nil)
	fault, ok := errors.AsType[*api.Fault](err)
	if !ok || fault.Code != api.CodeUnavailable || fault.Outcome != api.NotDelivered || !strings.Contains(fault.Message, text) {
		l.t.Fatalf("got %v, want NOT DELIVERED with %q", err, text)
	}
}

func (l *lab) wantProblem(server, text string) {
	l.t.Helper()
	l.eventually(server+" reports "+text, func() bool { return strings.Contains(l.servers[server].report().Problem.Text, text) })
}

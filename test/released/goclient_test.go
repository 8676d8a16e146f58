//go:build integration

package released

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func socketOf(m *harness.Machine, agent string) string {
	return filepath.Join(m.Dir, "parley", agent+".sock")
}

// newClient connects the current Go client to the named agent. The client is closed when the test finishes.
func newClient(t *testing.T, m *harness.Machine, agent string) *client.Client {
	c, err := client.New(client.Config{
		Socket: socketOf(m, agent), Timeout: testwait.Limit, Logger: slog.New(slog.DiscardHandler),
	})
	check(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// A program that was built with the released Go client works with the current agent.
func TestReleasedGoClient(t *testing.T) {
	needHistory(t)
	t.Parallel()
	source, err := filepath.Abs(filepath.Join("testdata", latest.commit, "client.go"))
	check(t, err)
	// Build in the release's module, so that the imports resolve to the released client.
	program := harness.BuildIn(t, latest.source(t), source)
	m := harness.NewMachine(t)
	a := m.Agent("a", "--data-dir", "data", "--map", "flags")
	a.Parley("listen", "--topic", "fails", "--exec", "printf out; exit 3").Await("listening")
	m.Start(program).End(0)
}

// The released Go client passes its own tests against the current agent.
func TestReleasedGoClientPassesItsTests(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	source, program := latest.source(t), strconv.Quote(harness.Build(t))
	overlay := writeOverlay(t, source, []edit{
		{"test/tools/harness/main.go", `BuildProgram(t, "cmd/parley")`, program},
		{"client/main_test.go", `"go", "run", "../cmd/parley"`, program},
	})
	skip := "^(" + strings.Join(brokenTests(t, "gotest"), "|") + ")$"
	tool(t, source, "go", "test", "-overlay", overlay, "-tags", "integration", "-vet=off", "-count=1", "-skip", skip, "./client")
}

// edit replaces text in a file.
type edit struct{ file, old, new string }

// writeOverlay writes a file for the go command's -overlay flag that applies the edits to files in source, and returns
// its path. Each file may have at most one edit.
func writeOverlay(t *testing.T, source string, edits []edit) string {
	dir, replacements := t.TempDir(), make(map[string]string)
	for i, e := range edits {
		text := string(readFile(t, source, e.file))
		contains(t, text, e.old)
		edited := filepath.Join(dir, strconv.Itoa(i))
		check(t, os.WriteFile(edited, []byte(strings.ReplaceAll(text, e.old, e.new)), 0o600))
		replacements[filepath.Join(source, e.file)] = edited
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replacements})
	check(t, err)
	path := filepath.Join(dir, "overlay.json")
	check(t, os.WriteFile(path, overlay, 0o600))
	return path
}

// The current Go client works with a released agent, and resumes when that agent is upgraded.
func TestGoClientWithReleasedAgents(t *testing.T) {
	needHistory(t)
	t.Parallel()
	m := harness.NewMachine(t)
	m.Program = latest.build(t)
	flags := []string{"--data-dir", "data", "--map", "flags"}
	old := m.Agent("a", flags...)
	c := newClient(t, m, "a")

	gaps := make(chan int, 10)
	onLagged := client.OnLagged(func(missed int) { gaps <- missed })
	_, err := c.Listen(t.Context(), "t", func(_ context.Context, m client.Message) ([]byte, error) {
		if string(m.Body) == "bad" {
			return nil, client.ErrNever
		}
		return append(m.Body, m.Headers["h"]...), nil
	}, client.InGroup("@g"), onLagged)
	check(t, err)
	_, err = c.Subscribe(t.Context(), "news.*", func(context.Context, client.Message) error { return nil }, onLagged)
	check(t, err)
	useGoClient(t, c)
	expectQueryRefusal(t, c)
	useJobOptions(t, c)
	useFailingCommand(t, c, old)

	old.Interrupt()
	old.End(0)
	m.Program = ""
	m.Agent("a", flags...)
	testwait.Receive(t, "the first listener resumes", gaps)
	testwait.Receive(t, "the second listener resumes", gaps)
	useGoClient(t, c)
	useQueries(t, c)
	check(t, c.Shutdown(t.Context()))
}

// firstOf returns the first pair that seq yields, or an error if it yields none.
func firstOf[T any](seq iter.Seq2[T, error]) (value T, err error) {
	for value, err := range seq {
		return value, err
	}
	return value, errors.New("the iterator yielded nothing")
}

func useGoClient(t *testing.T, c *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	expect := func(what string, ok bool, err error) {
		t.Helper()
		if !ok {
			t.Errorf("%s: unexpected result (error: %v)", what, err)
		}
	}
	reply, err := c.Request(ctx, "@g", "t", []byte("x"), client.Header("h", "y"), client.Wait())
	expect("request", string(reply) == "xy", err)
	check(t, c.Push(ctx, "a", "t", nil))
	err = c.Send(ctx, "a", "t", []byte("bad"))
	expect("failing send", errors.Is(err, client.ErrHandlerFailed), err)
	err = c.Send(ctx, "nobody", "t", nil)
	expect("send to nobody", errors.Is(err, client.ErrNotDelivered) && errors.Is(err, client.ErrUnknownNode) && !strings.Contains(err.Error(), "--"), err)
	receipt, err := c.BroadcastTo(ctx, "@g", "t", nil)
	expect("broadcast", len(receipt.Handled) == 1, err)
	receipt, err = c.Publish(ctx, "news.x", nil, client.Acked())
	expect("publish", len(receipt.Handled) == 1, err)

	id, err := c.Put(ctx, "@g", "t", []byte("x"), client.KeepResult())
	check(t, err)
	result, err := c.JobResult(ctx, id)
	expect("result", string(result) == "x", err)
	id, err = c.Put(ctx, "@g", "t", []byte("bad"), client.KeepResult())
	check(t, err)
	job, err := c.WaitJob(ctx, id)
	expect("wait", job.State == client.JobFailed, err)
	_, err = c.RetryJob(ctx, id)
	check(t, err)
	id, err = c.Put(ctx, "away", "t", nil, client.KeepResult())
	check(t, err)
	job, err = c.CancelJob(ctx, id)
	expect("cancel", job.State == client.JobCanceled, err)

	members, err := c.Members(ctx)
	expect("members", len(members) == 1 && members[0].Self, err)
	event, err := firstOf(c.Events(ctx))
	expect("events", event.Type == client.EventResync, err)

	flags := client.NewMap[int](c, "flags")
	check(t, flags.Set(ctx, "k", 1))
	values, err := flags.List(ctx, "")
	expect("list", values["k"] == 1, err)
	change, err := firstOf(flags.Watch(ctx, ""))
	expect("watch", change.Value == 1, err)
	check(t, flags.Delete(ctx, "k"))
	_, found, err := flags.Get(ctx, "k")
	expect("get", !found && err == nil, err)
}

// useJobOptions checks the options of stored jobs. It relies on the listener that TestGoClientWithReleasedAgents
// starts.
func useJobOptions(t *testing.T, c *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	for key, postpone := range map[string]client.CallOption{"delay": client.Delay(time.Hour), "at": client.At(time.Now().Add(time.Hour))} {
		options := []client.CallOption{
			postpone, client.Key(key), client.KeepResult(), client.Attempts(2), client.TTL(2 * time.Hour), client.Header("h", "y"), client.Force(),
		}
		id, err := c.Put(ctx, "@g", "t", []byte("x"), options...)
		check(t, err)
		if again, err := c.Put(ctx, "@g", "t", []byte("x"), options...); again != id {
			t.Errorf("%s: the same key stored %q and %q: %v", key, id, again, err)
		}
		if job, err := c.Job(ctx, id); job.State != client.JobDelayed || time.Until(job.At) < time.Hour/2 {
			t.Errorf("%s: the job is %+v: %v", key, job, err)
		}
		_, err = c.RetryJob(ctx, id)
		check(t, err)
		if result, err := c.JobResult(ctx, id); string(result) != "xy" {
			t.Errorf("%s: the result is %q: %v", key, result, err)
		}
	}

	id, err := c.Put(ctx, "@g", "t", []byte("bad"), client.Once(), client.KeepResult())
	check(t, err)
	if _, err := c.JobResult(ctx, id); !errors.Is(err, client.ErrJobFailed) {
		t.Errorf("JobResult of a failed job returned %v, want ErrJobFailed", err)
	}
	if _, err := c.Job(ctx, "never/1"); !errors.Is(err, client.ErrNotFound) {
		t.Errorf("Job with an unknown ID returned %v, want ErrNotFound", err)
	}
}

// useFailingCommand checks the error of a request whose handler command fails.
func useFailingCommand(t *testing.T, c *client.Client, a *harness.Agent) {
	command := a.Parley("listen", "--topic", "fails", "--exec", "printf out; exit 3")
	defer command.Kill()
	_, err := c.Request(t.Context(), "a", "fails", nil, client.Wait())
	failure, ok := errors.AsType[*client.Error](err)
	if !ok || !errors.Is(err, client.ErrHandlerFailed) {
		t.Fatalf("a request to a failing command returned %v, want ErrHandlerFailed", err)
	}
	if failure.ExitCode != 3 || string(failure.Output) != "out" {
		t.Errorf("a failing command reported exit code %d and output %q, want 3 and \"out\"", failure.ExitCode, failure.Output)
	}
}

// Sends, pushes, broadcasts and publishes travel between two current Go clients through two released agents.
func TestGoClientDeliversThroughReleasedAgents(t *testing.T) {
	needHistory(t)
	t.Parallel()
	m := harness.NewMachine(t)
	m.Program = latest.build(t)
	a := m.Agent("a")
	m.Agent("b", "--join", a.Addr)
	a.WaitStatus("alive", "b")
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	c, peer, received := newClient(t, m, "a"), newClient(t, m, "b"), make(chan string, 10)
	receive := func(_ context.Context, m client.Message) error {
		received <- m.Kind + " " + string(m.Body)
		return nil
	}
	_, err := peer.Listen(ctx, "direct", func(ctx context.Context, m client.Message) ([]byte, error) { return nil, receive(ctx, m) })
	check(t, err)
	_, err = peer.Subscribe(ctx, "published", receive)
	check(t, err)
	expect := func(want string, err error) {
		t.Helper()
		check(t, err)
		if got := testwait.Receive(t, want, received); got != want {
			t.Errorf("received %q, want %q", got, want)
		}
	}

	var node string
	expect("send 1", c.Send(ctx, "b", "direct", []byte("1"), client.Wait(), client.Key("k"), client.ReportNode(&node)))
	expect("push 2", c.Push(ctx, "b", "direct", []byte("2")))
	receipt, err := c.Broadcast(ctx, "direct", []byte("3"))
	expect("broadcast 3", err)
	if node != "b" || !slices.Equal(receipt.Handled, []string{"b"}) {
		t.Errorf("%q handled the send and %q the broadcast, want b for both", node, receipt.Handled)
	}
	_, err = c.Broadcast(ctx, "direct", []byte("4"), client.BestEffort())
	expect("broadcast 4", err)
	_, err = c.Publish(ctx, "published", []byte("5"))
	expect("publish 5", err)
}

// While a released agent restarts gracefully under load, the outcome that the current Go client reports for each call
// matches how often the handler ran. Jobs with an idempotency key never fail.
func TestGoClientThroughRestartsOfReleasedAgents(t *testing.T) {
	needHistory(t)
	testwait.LongOnly(t)
	t.Parallel()
	m := harness.NewMachine(t)
	m.Program = latest.build(t)
	flags := []string{"--data-dir", "data", "--grace", testwait.Limit.String()}
	a := m.Agent("a", flags...)
	c, worker := newClient(t, m, "a"), newClient(t, m, "a")
	var mu sync.Mutex
	runs, results, successes := make(map[string]int), make(map[string]error), make(map[string]int)
	_, err := worker.Listen(t.Context(), "t", func(_ context.Context, m client.Message) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		runs[string(m.Body)]++
		return nil, nil
	}, client.InGroup("@g"), client.Slots(16))
	check(t, err)

	loading, stopLoad := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stopLoad()
	for caller := range 12 {
		kind := []string{"request", "store", "keyed store"}[caller%3]
		callers.Go(func() {
			for n := 0; loading.Err() == nil; n++ {
				name := fmt.Sprintf("%s %d.%d", kind, caller, n)
				err := callOfKind(t.Context(), c, kind, name)
				mu.Lock()
				if results[name] = err; err == nil {
					successes[kind]++
				}
				isAhead := successes[kind] > 200
				mu.Unlock()
				if isAhead {
					time.Sleep(50 * time.Millisecond) // a slow restart must not build up a backlog that takes long to process
				}
			}
		})
	}
	for round := range 4 {
		if round > 0 {
			a.Interrupt()
			a.End(0)
			a = m.Agent("a", flags...)
		}
		testwait.For(t, "further calls of each kind succeed", func() bool {
			mu.Lock()
			defer mu.Unlock()
			if min(successes["request"], successes["store"], successes["keyed store"]) < 25 {
				return false
			}
			clear(successes)
			return true
		})
	}
	stopLoad()
	callers.Wait()
	testwait.For(t, "the outbox is empty", harness.Paced(func() bool { return a.Parley("outbox", "ls", "--json").End(0) == "" }))
	check(t, worker.Shutdown(t.Context()))

	for name, err := range results {
		isAccurate := err == nil && runs[name] == 1 ||
			errors.Is(err, client.ErrNotDelivered) && runs[name] == 0 ||
			errors.Is(err, client.ErrUnknownOutcome) && runs[name] <= 1
		if !isAccurate || err != nil && strings.HasPrefix(name, "keyed") {
			t.Errorf("%s ran %d times, with the error %v", name, runs[name], err)
		}
	}
}

func callOfKind(ctx context.Context, c *client.Client, kind, name string) (err error) {
	switch kind {
	case "request":
		_, err = c.Request(ctx, "@g", "t", []byte(name), client.Wait())
	case "store":
		_, err = c.Put(ctx, "@g", "t", []byte(name))
	case "keyed store":
		_, err = c.Put(ctx, "@g", "t", []byte(name), client.Key(name))
	}
	return err
}

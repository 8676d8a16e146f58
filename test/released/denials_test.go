//go:build integration

package released

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestDenialsMatchErrForbidden(t *testing.T) {
	t.Parallel()
	testDenials(t, "")
}

func TestDenialsOfReleasedAgentsMatchErrForbidden(t *testing.T) {
	needHistory(t)
	t.Parallel()
	testDenials(t, latest.build(t))
}

// testDenials makes calls through the agent "web" that either its own policy or the receiver's policy denies, and
// checks that each error matches ErrForbidden.
func testDenials(t *testing.T, program string) {
	m := harness.NewMachine(t)
	m.Program = program
	m.Parley("ca", "init").End(0)
	m.Parley("ca", "issue", "web", "store", "worker").End(0)
	start := func(name, policy string, flags ...string) *harness.Agent {
		check(t, os.WriteFile(filepath.Join(m.Dir, name, "policy"), []byte(policy), 0o600))
		return m.Agent(name, append(flags, "--identity", name, "--data-dir", name+".data", "--map", "flags", "--outbox-at", "store")...)
	}
	store := start("store", "node:store * *\nnode:web outbox,send open\nnode:web subscribe *\n")
	start("web", "node:store subscribe news\nnode:nobody enter reserved\nnode:store write flags\n", "--join", store.Addr)
	start("worker", "node:store outbox *\n", "--join", store.Addr)
	web, receiver := newClient(t, m, "web"), newClient(t, m, "store")

	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	handle := func(_ context.Context, m client.Message) ([]byte, error) {
		if len(m.Body) > 0 {
			return nil, errors.New(string(m.Body))
		}
		return nil, nil
	}
	receive := func(context.Context, client.Message) error { return nil }
	for _, topic := range []string{"news", "private"} {
		_, err := receiver.Subscribe(ctx, topic, receive)
		check(t, err)
	}
	// Enter @workers last, so that once web knows that group it also knows @reserved.
	for _, group := range []string{"@reserved", "@workers"} {
		_, err := receiver.Listen(ctx, "*", handle, client.InGroup(group))
		check(t, err)
	}
	check(t, web.Send(ctx, "@workers", "open", nil, client.Wait()))
	testwait.For(t, "web knows the subscriptions", harness.Paced(func() bool {
		receipt, _ := web.Publish(ctx, "private", nil)
		return len(receipt.Denied) > 0
	}))

	want := func(what string, err error, causes ...error) {
		t.Helper()
		for _, cause := range append(causes, client.ErrForbidden) {
			if !errors.Is(err, cause) {
				t.Errorf("%s: the error %v does not match %q", what, err, cause)
			}
		}
	}
	want("send", web.Send(ctx, "store", "closed", nil), client.ErrNotDelivered)
	want("send to a group", web.Send(ctx, "@workers", "closed", nil), client.ErrNotDelivered)
	want("send to an excluded member", web.Send(ctx, "@reserved", "open", nil), client.ErrEmptyGroup)
	_, err := web.Request(ctx, "store", "open", nil)
	want("request", err, client.ErrNotDelivered)
	if program == "" { // the released agent cannot run the client's queries
		_, err = firstOf(web.RequestAll(ctx, "@workers", "open", nil))
		want("query", err, client.ErrNotDelivered)
	}

	receipt, _ := web.Broadcast(ctx, "closed", nil)
	want("broadcast", receipt.Failed["store"], client.ErrNotDelivered)
	receipt, _ = web.Publish(ctx, "news", nil, client.Acked())
	want("publish", receipt.Failed["store"], client.ErrNotDelivered)
	_, err = web.Publish(ctx, "private", nil, client.RequireSubscribers())
	want("publish to an excluded subscriber", err, client.ErrNoListener)

	_, err = web.Listen(ctx, "open", handle, client.InGroup("@reserved"))
	want("listener in a reserved group", err)
	want("map write", client.NewMap[int](web, "flags").Set(ctx, "k", 1))

	_, err = newClient(t, m, "worker").Listen(ctx, "*", handle, client.InGroup("@jobs"))
	check(t, err)
	for to, attempts := range map[string]int{"worker": 2, "@jobs": 1} {
		id, err := web.Put(ctx, to, "open", nil, client.Attempts(attempts))
		check(t, err)
		_, err = web.JobResult(ctx, id)
		want("dead letter for "+to, err, client.ErrJobFailed)
	}

	_, err = web.Put(ctx, "@workers", "closed", nil)
	want("shared job", err, client.ErrNotDelivered)

	id, err := receiver.Put(ctx, "@workers", "open", nil, client.KeepResult())
	check(t, err)
	_, err = web.JobResult(ctx, id)
	want("result of a shared job", err, client.ErrNoJobResult)

	// A handler error that merely contains the text of a denial must not match ErrForbidden.
	err = web.Send(ctx, "store", "open", []byte("its policy does not allow this node to send that"))
	if !errors.Is(err, client.ErrHandlerFailed) || errors.Is(err, client.ErrForbidden) {
		t.Errorf("got %v, want ErrHandlerFailed and not ErrForbidden", err)
	}
}

func TestDeniedReplicatedJobMatchesErrForbidden(t *testing.T) {
	t.Parallel()
	m := harness.NewMachine(t)
	names := []string{"s1", "s2", "s3", "web", "guest"}
	m.Parley("ca", "init").End(0)
	m.Parley(append([]string{"ca", "issue"}, names...)...).End(0)
	flags := []string{"--outbox-at", "s1,s2,s3"}
	for i, name := range names {
		check(t, os.WriteFile(filepath.Join(m.Dir, name, "policy"), []byte("node:s* outbox *\nnode:web outbox open\n"), 0o600))
		a := m.Agent(name, append(flags, "--identity", name, "--data-dir", name+".data")...)
		if i == 0 {
			flags = append(flags, "--join", a.Addr)
		}
	}
	_, err := newClient(t, m, "web").Put(t.Context(), "@jobs", "open", nil)
	check(t, err)
	for _, producer := range []string{"web", "guest"} { // guest may not use the outbox at all
		_, err := newClient(t, m, producer).Put(t.Context(), "@jobs", "closed", nil)
		if !errors.Is(err, client.ErrForbidden) || !errors.Is(err, client.ErrNotDelivered) {
			t.Errorf("%s: got %v, want ErrForbidden and ErrNotDelivered", producer, err)
		}
	}
}

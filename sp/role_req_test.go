package sp_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func openRequester(t testing.TB, cfg sp.Config) *sp.Requester {
	t.Helper()
	r, err := sp.NewRequester(quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// A provider is a Replier that counts the requests it handles.
type provider struct {
	*sp.Replier
	handled atomic.Int64
}

func newProvider(t testing.TB, handle func(context.Context, sp.Inbound) []byte) *provider {
	t.Helper()
	p := &provider{}
	p.Replier = newReplier(t, func(ctx context.Context, in sp.Inbound) []byte {
		p.handled.Add(1)
		return handle(ctx, in)
	}, sp.Config{})
	return p
}

// Requests go to the providers round-robin, and to the survivors after one dies.
func TestRequesterBalancesAcrossProviders(t *testing.T) {
	dir := newDirectory("here")
	r, err := sp.FollowRequester(dir, "shout", quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	providers := make(map[string]*provider)
	for _, node := range []string{"a", "b", "c"} {
		providers[node] = newProvider(t, upper)
		dir.set(node, "shout/rep", providers[node].URL())
	}
	if err := r.WaitConnected(within(t, soon), 3); err != nil {
		t.Fatal(err)
	}
	ask := func() {
		t.Helper()
		if got, err := r.Request(within(t, soon), []byte("hello"), sp.Idempotent()); err != nil || string(got) != "HELLO" {
			t.Fatalf("got %q, %v, want \"HELLO\"", got, err)
		}
	}
	for range 30 {
		ask()
	}
	for node, p := range providers {
		if n := p.handled.Load(); n != 10 {
			t.Errorf("%s handled %d requests, want 10", node, n)
		}
	}
	_ = providers["b"].Close()
	dir.kill("b")
	for range 30 {
		ask()
	}
	if n := providers["b"].handled.Load(); n != 10 {
		t.Errorf("the dead provider handled %d requests in total, want 10", n)
	}
}

// A request waits for the first provider. If it times out, the error names the service.
func TestRequesterWaitsForProvider(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		r, err := sp.FollowRequester(dir, "shout", quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		_, err = r.Request(within(t, 20*time.Millisecond), []byte("hello"))
		if !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no node offers shout/rep") {
			t.Fatal(err)
		}
		x := sp.Exchange{Body: []byte("hello"), Deadline: time.Now().Add(20 * time.Millisecond)}
		if err := r.Do(context.Background(), &x); !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		done := make(chan error)
		go func() {
			got, err := r.Request(within(t, soon), []byte("hello"))
			if err == nil && !bytes.Equal(got, []byte("HELLO")) {
				err = errors.New(string(got))
			}
			done <- err
		}()
		dir.set("a", "shout/rep", newProvider(t, upper).URL())
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
}

func TestRequesterListens(t *testing.T) {
	r := openRequester(t, sp.Config{})
	url, err := r.Listen(anyPort)
	if err != nil {
		t.Fatal(err)
	}
	rep := openReplier(t, sp.Config{})
	if err := rep.Dial(url); err != nil {
		t.Fatal(err)
	}
	if got, err := r.Request(within(t, soon), []byte("hello")); err != nil || string(got) != "HELLO" {
		t.Fatalf("got %q, %v, want \"HELLO\"", got, err)
	}
}

func TestRequesterConcurrent(t *testing.T) {
	r := openRequester(t, sp.Config{InFlight: 4})
	for range 3 {
		if err := r.Dial(newProvider(t, upper).URL()); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			for range 20 {
				if got, err := r.Request(within(t, soon), []byte("hello")); err != nil || string(got) != "HELLO" {
					t.Errorf("got %q, %v, want \"HELLO\"", got, err)
					return
				}
			}
		})
	}
	wg.Wait()
	if err := r.Shutdown(within(t, soon)); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Request(within(t, soon), nil); !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
		t.Fatal(err)
	}
}

// A blockedProvider replies only after its release channel is closed.
type blockedProvider struct {
	*provider
	began   chan struct{} // receives a value for each request
	release chan struct{}
}

func newBlockedProvider(t *testing.T) *blockedProvider {
	h := &blockedProvider{began: make(chan struct{}, 100), release: make(chan struct{})}
	h.provider = newProvider(t, func(ctx context.Context, in sp.Inbound) []byte {
		h.began <- struct{}{}
		select {
		case <-h.release:
		case <-ctx.Done():
		}
		return bytes.ToUpper(in.Body)
	})
	return h
}

func requestAsync(r *sp.Requester, ctx context.Context, opts ...sp.RequestOption) <-chan error {
	done := make(chan error, 1)
	go func() {
		got, err := r.Request(ctx, []byte("hello"), opts...)
		if err == nil && string(got) != "HELLO" {
			err = errors.New(string(got))
		}
		done <- err
	}()
	return done
}

func following(t *testing.T, service string, cfg sp.Config) (*sp.Requester, *directory) {
	t.Helper()
	dir := newDirectory("here")
	r, err := sp.FollowRequester(dir, service, quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r, dir
}

// A provider that withdraws gets no new requests but finishes those in flight.
func TestWithdrawnProviderFinishesRequests(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r, dir := following(t, "work", sp.Config{})
		old := newBlockedProvider(t)
		dir.set("a", "work/rep", old.URL())
		asked := requestAsync(r, within(t, soon))
		testwait.Receive(t, "it is being handled", old.began)
		dir.set("a", "work/rep", "")
		testwait.For(t, "the provider is removed", func() bool { return len(r.Peers()) == 0 })
		if err := r.WaitConnected(within(t, 10*time.Millisecond), 1); err == nil {
			t.Error("a withdrawn provider counts as connected")
		}
		_, err := r.Request(within(t, 10*time.Millisecond), []byte("hello"))
		if !errors.Is(err, sp.ErrNotSent) || !strings.Contains(err.Error(), "no node offers work/rep") {
			t.Error(err)
		}
		now := newProvider(t, upper)
		dir.set("b", "work/rep", now.URL())
		if err := <-requestAsync(r, within(t, soon)); err != nil {
			t.Error(err)
		}
		close(old.release)
		if err := <-asked; err != nil {
			t.Error(err)
		}
		testwait.For(t, "the connection to it ends", func() bool { return old.Stats().Pipes == 0 })
		if old.handled.Load() != 1 || now.handled.Load() != 1 {
			t.Errorf("the old and new providers handled %d and %d requests, want 1 each", old.handled.Load(), now.handled.Load())
		}
	})
}

// When a provider is declared dead, idempotent requests in flight are resent and the others fail with
// ErrConnectionLost.
func TestRequesterResendsOnlyIdempotentRequestsAfterProviderDies(t *testing.T) {
	r, dir := following(t, "work", sp.Config{})
	deaf := newBlockedProvider(t)
	dir.set("a", "work/rep", deaf.URL())
	again, once := requestAsync(r, within(t, soon), sp.Idempotent()), requestAsync(r, within(t, soon))
	testwait.Receive(t, "one is being handled", deaf.began)
	testwait.Receive(t, "both are being handled", deaf.began)
	late, cancel := context.WithCancel(within(t, soon))
	lost := requestAsync(r, late, sp.Idempotent())
	testwait.Receive(t, "the third is being handled", deaf.began)
	dir.kill("a")
	if err := <-once; !errors.Is(err, sp.ErrConnectionLost) || errors.Is(err, sp.ErrNotSent) || !strings.Contains(err.Error(), "a at tcp://") {
		t.Error(err)
	}
	testwait.For(t, "no request is in flight", func() bool { return r.Stats().Handling == 0 })
	cancel()
	err := <-lost
	if !errors.Is(err, sp.ErrConnectionLost) || !errors.Is(err, context.Canceled) || errors.Is(err, sp.ErrNotSent) {
		t.Error(err)
	}
	if !strings.Contains(err.Error(), "no node offers work/rep") || !strings.Contains(err.Error(), "a at tcp://") {
		t.Error(err)
	}
	now := newProvider(t, upper)
	dir.set("b", "work/rep", now.URL())
	if err := <-again; err != nil {
		t.Error(err)
	}
	if n := now.handled.Load(); n != 1 {
		t.Errorf("%d requests were resent, want 1", n)
	}
	if st := r.Stats(); st.Resent != 1 || st.Handling != 0 {
		t.Errorf("stats = %+v, want Resent 1 and Handling 0", st)
	}
}

// Requests beyond InFlight wait, and a timeout error explains why.
func TestRequesterInFlight(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r, dir := following(t, "work", sp.Config{InFlight: 2})
		a, b := newBlockedProvider(t), newBlockedProvider(t)
		dir.set("a", "work/rep", a.URL())
		dir.set("b", "work/rep", b.URL())
		if err := r.WaitConnected(within(t, soon), 2); err != nil {
			t.Fatal(err)
		}
		var asked []<-chan error
		for range 4 {
			asked = append(asked, requestAsync(r, within(t, soon)))
		}
		for range 2 {
			testwait.Receive(t, "a has two", a.began)
			testwait.Receive(t, "b has two", b.began)
		}
		_, err := r.Request(within(t, 10*time.Millisecond), []byte("hello"))
		if !errors.Is(err, sp.ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "2 requests are outstanding on each of 2 connections") {
			t.Error(err)
		}
		asked = append(asked, requestAsync(r, within(t, soon)))
		if st := r.Stats(); st.Handling != 4 {
			t.Errorf("stats = %+v, want Handling 4", st)
		}
		close(a.release)
		close(b.release)
		for _, done := range asked {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	})
}

// Shutdown waits for pending replies until its context is done.
func TestRequesterShutdown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, patient := range []bool{true, false} {
			r, dir := following(t, "work", sp.Config{})
			h := newBlockedProvider(t)
			early := requestAsync(r, within(t, soon))
			waits := requestAsync(r, within(t, soon), sp.Idempotent())
			dir.set("a", "work/rep", h.URL())
			testwait.Receive(t, "one is being handled", h.began)
			testwait.Receive(t, "both are being handled", h.began)
			if patient {
				down := make(chan error)
				go func() { down <- r.Shutdown(within(t, soon)) }()
				testwait.For(t, "no more is accepted", func() bool {
					_, err := r.Request(within(t, 5*time.Millisecond), nil)
					return errors.Is(err, sp.ErrClosed) && errors.Is(err, sp.ErrNotSent)
				})
				close(h.release)
				if err := <-down; err != nil {
					t.Error(err)
				}
				if err := errors.Join(<-early, <-waits); err != nil {
					t.Error(err)
				}
				continue
			}
			err := r.Shutdown(within(t, 10*time.Millisecond))
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "2 requests outstanding") {
				t.Error(err)
			}
			for _, done := range []<-chan error{early, waits} {
				if err := <-done; !errors.Is(err, sp.ErrConnectionLost) || !errors.Is(err, sp.ErrClosed) || errors.Is(err, sp.ErrNotSent) {
					t.Error(err)
				}
			}
		}
	})
}

func TestRequesterErrors(t *testing.T) {
	simulate(t, func(t *testing.T) {
		if _, err := sp.NewRequester(sp.Config{Balance: 3}); err == nil {
			t.Error("NewRequester accepted an invalid Balance")
		}
		if _, err := sp.FollowRequester(newDirectory("here"), "no/name", sp.Config{}); err == nil {
			t.Error("FollowRequester accepted an invalid name")
		}
		r := openRequester(t, sp.Config{MaxMessage: 100})
		if _, err := r.Request(within(t, soon), make([]byte, 101)); !errors.Is(err, sp.ErrTooLarge) || !errors.Is(err, sp.ErrNotSent) {
			t.Error(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		if _, err := r.Request(ctx, nil); !errors.Is(err, context.Canceled) || !errors.Is(err, sp.ErrNotSent) {
			t.Error(err)
		}
		if err := r.Dial("tcp://127.0.0.1:1"); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "an attempt has failed", func() bool { return r.Stats().DialFailures > 0 })
		if _, err := r.Request(within(t, 10*time.Millisecond), nil); !errors.Is(err, sp.ErrNotSent) || !strings.Contains(err.Error(), "refused") {
			t.Error(err)
		}
		waits := requestAsync(r, within(t, soon))
		_ = r.Close()
		if err := <-waits; !errors.Is(err, sp.ErrClosed) || !errors.Is(err, sp.ErrNotSent) {
			t.Error(err)
		}
	})
}

func TestRequesterLeaksNothingUnderChurn(t *testing.T) {
	r, dir := following(t, "work", sp.Config{})
	var urls []string
	for range 4 {
		urls = append(urls, newProvider(t, upper).URL())
	}
	dir.set("n0", "work/rep", urls[0])
	if err := <-requestAsync(r, within(t, soon)); err != nil {
		t.Fatal(err)
	}
	files, goroutines := openFiles(t), runtime.NumGoroutine()
	over := make(chan struct{})
	var load sync.WaitGroup
	for range 4 {
		load.Go(func() {
			for !isClosed(over) {
				if err := <-requestAsync(r, within(t, soon)); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := range testwait.Size(64, 1000) {
		node, url := fmt.Sprint("n", i/4%4), urls[(i/4+i)%4] // joins, moves twice and withdraws
		if i%4 == 3 && node != "n0" {
			url = ""
		}
		dir.set(node, "work/rep", url)
		testwait.For(t, "the requester follows the change", func() bool { return connectedTo(r, node) == url })
	}
	close(over)
	load.Wait()
	for _, node := range []string{"n1", "n2", "n3"} {
		dir.set(node, "work/rep", "")
	}
	dir.set("n0", "work/rep", urls[0])
	testwait.For(t, "one connection is left", func() bool { return r.Stats().Pipes == 1 && connectedTo(r, "n0") == urls[0] })
	testwait.For(t, "no more files are open", func() bool { return openFiles(t) <= files+2 })
	testwait.For(t, "no more goroutines run", func() bool { return runtime.NumGoroutine() <= goroutines+2 })
	t.Logf("%d connections were made", r.Stats().Dialed)
}

// connectedTo returns the URL at which r is connected to node, or "".
func connectedTo(r *sp.Requester, node string) string {
	for _, p := range r.Peers() {
		if p.Node == node && p.Connected {
			return p.URL
		}
	}
	return ""
}

// A pending request reports that its node failed or restarted, rather than ErrClosed.
func TestRequestErrorReportsNodeFailureOrRestart(t *testing.T) {
	for what, tt := range map[string]struct {
		happens func(*directory, string)
		says    string
	}{
		"dies":     {func(dir *directory, _ string) { dir.kill("a") }, "node has failed"},
		"restarts": {func(dir *directory, url string) { dir.restart("a", "shout/rep", url) }, "restarted"},
	} {
		t.Run(what, func(t *testing.T) {
			dir := newDirectory("here")
			asked := make(chan struct{})
			p := newProvider(t, func(ctx context.Context, _ sp.Inbound) []byte {
				close(asked)
				<-ctx.Done()
				return nil
			})
			dir.set("a", "shout/rep", p.URL())
			r, err := sp.FollowRequester(dir, "shout", quiet(sp.Config{}))
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			failed := make(chan error)
			go func() {
				_, err := r.Request(within(t, soon), nil)
				failed <- err
			}()
			testwait.Receive(t, "it is asked", asked)
			tt.happens(dir, p.URL())
			err = <-failed
			if !errors.Is(err, sp.ErrConnectionLost) || errors.Is(err, sp.ErrClosed) || !strings.Contains(err.Error(), tt.says) {
				t.Error(err)
			}
		})
	}
}

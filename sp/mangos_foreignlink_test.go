package sp_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	_ "go.nanomsg.org/mangos/v3/transport/inproc"
	_ "go.nanomsg.org/mangos/v3/transport/ipc"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// onForeign runs a test on each transport that needs no port.
func onForeign(t *testing.T, test func(t *testing.T, url string)) {
	t.Run("inproc", func(t *testing.T) { test(t, "inproc://"+t.Name()) })
	t.Run("ipc", func(t *testing.T) {
		dir, err := os.MkdirTemp("", "sp") // Unix socket paths must be short
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		test(t, "ipc://"+filepath.Join(dir, "s"))
	})
}

func listenReplierAt(t *testing.T, url string, handle func(context.Context, sp.Inbound) []byte, cfg sp.Config) *sp.Replier {
	t.Helper()
	r, err := sp.ListenReplier(url, handle, quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

func TestRequestsOnForeignTransports(t *testing.T) {
	onForeign(t, func(t *testing.T, url string) {
		rep := listenReplierAt(t, url, echo, sp.Config{})
		if rep.URL() != url {
			t.Errorf("URL = %s, want %s", rep.URL(), url)
		}
		reqs := []*sp.RequestConn{newRequester(t, url, sp.Config{}), newRequester(t, url, sp.Config{})}
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				body := strings.Repeat(fmt.Sprint(i), 1<<(i%18))
				if len(body) > 1<<20 {
					body = body[:1<<20]
				}
				if b, err := reqs[i%2].Request(within(t, soon), []byte(body)); err != nil || string(b) != body {
					t.Errorf("sent %d bytes, got %d back, %v", len(body), len(b), err)
				}
			})
		}
		wg.Wait()
		if st := rep.Stats(); st.Pipes != 2 || st.Accepted != 2 || st.MessagesIn != 200 {
			t.Errorf("stats = %+v, want Pipes 2, Accepted 2 and MessagesIn 200", st)
		}
		// Each side notices when the other closes.
		_ = reqs[0].Close()
		testwait.For(t, "the connection's slot is free", func() bool { return rep.Stats().Pipes == 1 })
		_ = rep.Close()
		testwait.Receive(t, "the other requester is disconnected", reqs[1].Done())
		if _, err := reqs[1].Request(within(t, soon), nil); !errors.Is(err, sp.ErrNotSent) {
			t.Errorf("Request after the replier closed = %v, want ErrNotSent", err)
		}
	})
}

func TestPushesOnForeignTransports(t *testing.T) {
	onForeign(t, func(t *testing.T, url string) {
		var mu sync.Mutex
		var got []string
		pull, err := sp.ListenPuller(url, func(_ context.Context, in sp.Inbound) {
			mu.Lock()
			defer mu.Unlock()
			got = append(got, string(in.Body))
		}, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer pull.Close()
		push := newPusher(t, url, sp.Config{})
		for i := range 1000 {
			if err := push.Send(within(t, soon), fmt.Appendf(nil, "%d", i)); err != nil {
				t.Fatal(err)
			}
		}
		if err := push.Drain(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		if err := push.Shutdown(within(t, soon)); err != nil {
			t.Errorf("shutdown: %v", err)
		}
		testwait.For(t, "all are there", func() bool { mu.Lock(); defer mu.Unlock(); return len(got) == 1000 })
		for i, s := range got {
			if s != fmt.Sprint(i) {
				t.Fatalf("message %d is %s, want its index", i, s)
			}
		}
		if err := pull.Shutdown(within(t, soon)); err != nil {
			t.Error(err)
		}
	})
}

// An oversized message is rejected even if the transport has no size limit.
func TestLimitsOnForeignTransports(t *testing.T) {
	onForeign(t, func(t *testing.T, url string) {
		rep := listenReplierAt(t, url, func(_ context.Context, in sp.Inbound) []byte { return make([]byte, 1000) },
			sp.Config{MaxMessage: 1000})
		big := newRequester(t, url, sp.Config{})
		if _, err := big.Request(within(t, soon), make([]byte, 5000)); err == nil {
			t.Error("a request over the limit was answered")
		}
		testwait.Receive(t, "it is disconnected", big.Done())
		testwait.For(t, "the connection's slot is free", func() bool { return rep.Stats().Pipes == 0 })

		stock := stock(t, req.NewSocket)
		if err := stock.Dial(url); err != nil {
			t.Fatal(err)
		}
		if err := stock.Send([]byte("x")); err != nil {
			t.Fatal(err)
		}
		if b, err := stock.Recv(); err != nil || len(b) != 1000 {
			t.Errorf("stock REQ: got %d bytes, %v, want 1000 bytes", len(b), err)
		}
	})
}

func TestForeignStockReplier(t *testing.T) {
	onForeign(t, func(t *testing.T, url string) {
		theirs := stock(t, rep.NewSocket)
		if err := theirs.Listen(url); err != nil {
			t.Fatal(err)
		}
		go func() {
			for {
				b, err := theirs.Recv()
				if err != nil || theirs.Send(b) != nil {
					return
				}
			}
		}()
		ours := newRequester(t, url, sp.Config{})
		for i := range 100 {
			if b, err := ours.Request(within(t, soon), fmt.Append(nil, i)); err != nil || string(b) != fmt.Sprint(i) {
				t.Fatalf("got %q, %v, want %d", b, err, i)
			}
		}
	})
}

func TestForeignErrors(t *testing.T) {
	onForeign(t, func(t *testing.T, url string) {
		for name, dial := range dials {
			if err := dial(within(t, soon), url, sp.Config{}); err == nil {
				t.Errorf("%s: the dial succeeded without a listener", name)
			}
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			if err := dial(ctx, url, sp.Config{}); !errors.Is(err, context.Canceled) {
				t.Errorf("%s: got %v, want context.Canceled", name, err)
			}
		}
		rep := listenReplierAt(t, url, echo, sp.Config{})
		if _, err := sp.ListenReplier(url, echo, quiet(sp.Config{})); err == nil {
			t.Error("a second listener on the same address succeeded")
		}
		why := errors.New("nobody we know")
		refuse := func(context.Context, sp.ConnInfo) (string, error) { return "", why }
		if err := dials["requester"](within(t, soon), url, sp.Config{Identify: refuse}); !errors.Is(err, why) {
			t.Errorf("rejection by the dialer: got %v, want Identify's error", err)
		}
		testwait.For(t, "it has gone", func() bool { return rep.Stats().Pipes == 0 })
		if _, err := sp.DialRequestConn(within(t, soon), url, sp.Config{TLS: &tls.Config{}}); err == nil || !strings.Contains(err.Error(), "does not support TLS") {
			t.Errorf("dial with TLS = %v, want \"does not support TLS\"", err)
		}
	})
}

// Closing under load must not block callers or leak goroutines, which testwait.Main checks.
func TestForeignCloseUnderLoad(t *testing.T) {
	t.Parallel()
	onForeign(t, func(t *testing.T, url string) {
		for range rounds(5) {
			rep := listenReplierAt(t, url, echo, sp.Config{})
			var wg sync.WaitGroup
			use := func() error {
				q, err := sp.DialRequestConn(within(t, soon), url, quiet(sp.Config{}))
				if err != nil {
					return err
				}
				defer q.Close()
				for range 5 {
					if _, err = q.Request(within(t, soon), make([]byte, 100000)); err != nil {
						return err
					}
				}
				// Over ipc, clients do not reconnect, because closing during a handshake is a data race in mangos.
				for err == nil && strings.HasPrefix(url, "ipc") {
					_, err = q.Request(within(t, soon), make([]byte, 100000))
				}
				return err
			}
			for range 4 {
				wg.Go(func() {
					for use() == nil {
					}
				})
			}
			testwait.For(t, "there is traffic", func() bool { st := rep.Stats(); return st.Accepted >= 4 && st.MessagesIn > 40 })
			_ = rep.Close()
			wg.Wait()
		}
	})
}

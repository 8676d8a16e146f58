package sp_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// certificates returns a function that creates a Config with a new certificate. All certificates come from one CA.
func certificates(t *testing.T) func(lifetime time.Duration) sp.Config {
	t.Helper()
	a, err := pki.NewAuthority("cluster", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	return func(lifetime time.Duration) sp.Config {
		t.Helper()
		dir := t.TempDir()
		if _, err := a.Issue(dir, "a", pki.Leaf{Lifetime: lifetime}); err != nil {
			t.Fatal(err)
		}
		id, err := identity.Load(dir)
		if err != nil {
			t.Fatal(err)
		}
		return quiet(sp.Config{Identity: id})
	}
}

// Both dialed and accepted connections close when the peer's certificate expires.
func TestExpiredPeersAreDisconnected(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		lasting, brief := config(time.Hour), config(2*time.Second)
		for _, side := range []struct{ listens, dials sp.Config }{{lasting, brief}, {brief, lasting}} {
			r, err := sp.ListenReplier(anyTLSPort, replyWithPeer(new(atomic.Int32)), side.listens)
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			conn, err := sp.DialRequestConn(within(t, soon), r.URL(), side.dials)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			defer testwait.Receive(t, "the connection closes", conn.Done())
			if _, err := conn.Request(within(t, soon), nil); err != nil {
				t.Error(err)
			}
		}
	})
}

// The dialer replaces a connection before its certificate expires. Requests in flight on the old connection finish.
func TestConnectionIsReplacedBeforeCertificateExpires(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		var r *sp.Replier
		began := make(chan struct{})
		r, err := sp.ListenReplier(anyTLSPort, func(_ context.Context, in sp.Inbound) []byte {
			if len(in.Body) > 0 {
				close(began)
				testwait.For(t, "there is another connection", func() bool { return r.Stats().Accepted == 2 })
			}
			return []byte("done")
		}, config(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		q, err := sp.NewRequester(config(10 * time.Second))
		if err != nil {
			t.Fatal(err)
		}
		defer q.Close()
		if err := q.Dial(r.URL()); err != nil {
			t.Fatal(err)
		}
		slow := make(chan error, 1)
		go func() {
			_, err := q.Request(within(t, soon), []byte("slow"))
			slow <- err
		}()
		testwait.Receive(t, "the handler starts", began)
		for ; len(slow) == 0; time.Sleep(10 * time.Millisecond) {
			if _, err := q.Request(within(t, soon), nil); err != nil {
				t.Fatal(err)
			}
		}
		if err := <-slow; err != nil {
			t.Error(err)
		}
		testwait.For(t, "the first connection ends", func() bool { return r.Stats().Pipes == 1 })
	})
}

// When a provider restarts, its replaced connections close too, so their pending requests fail promptly.
func TestReplacedConnectionClosesWhenProviderRestarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		began, release := make(chan struct{}), make(chan struct{})
		r, err := sp.ListenReplier(anyTLSPort, func(_ context.Context, in sp.Inbound) []byte {
			close(began)
			<-release
			return nil
		}, config(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		defer close(release)
		w := newFakeCluster(t)
		follower := w.node("b")
		w.set("a", "thing/rep", r.URL(), 1)
		f := followRequester(t, follower, "thing", config(10*time.Second))
		slow := make(chan error, 1)
		go func() {
			_, err := f.Request(within(t, soon), nil)
			slow <- err
		}()
		testwait.Receive(t, "the handler starts", began)
		testwait.For(t, "there is another connection", func() bool { return r.Stats().Accepted == 2 })
		w.set("a", "thing/rep", r.URL(), 2)
		if err := <-slow; !errors.Is(err, sp.ErrConnectionLost) || !strings.Contains(err.Error(), "restarted") {
			t.Error(err)
		}
	})
}

// A Pusher's Shutdown also waits for the peer to read the messages on a replaced connection.
func TestPusherShutdownWaitsForReplaced(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		release := make(chan struct{})
		var handled atomic.Int32
		to, err := sp.ListenPuller(anyTLSPort, func(context.Context, sp.Inbound) {
			<-release
			handled.Add(1)
		}, config(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		defer to.Close()
		open := sync.OnceFunc(func() { close(release) })
		defer open()
		from, err := sp.NewPusher(config(10 * time.Second))
		if err != nil {
			t.Fatal(err)
		}
		defer from.Close()
		if err := errors.Join(from.Dial(to.URL()), from.Send(within(t, soon), nil)); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "its connection is to be replaced", func() bool { return from.Stats().Dialed == 2 })
		time.AfterFunc(1500*time.Millisecond, open) // after the one-second grace period of a retired connection
		if err := from.Shutdown(within(t, soon)); err != nil || handled.Load() != 1 {
			t.Errorf("Shutdown = %v with %d handled, want nil and 1", err, handled.Load())
		}
	})
}

// Messages pushed during renewal all arrive in order, even if the receiver lags, regardless of which side dials.
func TestPushesDuringRenewal(t *testing.T) {
	for _, pullerDials := range []bool{true, false} {
		t.Run(fmt.Sprintf("puller dials %v", pullerDials), simulated(func(t *testing.T) {
			config := certificates(t)
			var next atomic.Int64
			to, err := sp.NewPuller(func(_ context.Context, in sp.Inbound) {
				time.Sleep(2 * time.Millisecond)
				if n := int64(binary.BigEndian.Uint64(in.Body)); !next.CompareAndSwap(n, n+1) {
					t.Errorf("got message %d, want %d", n, next.Load())
				}
			}, config(10*time.Second))
			if err != nil {
				t.Fatal(err)
			}
			defer to.Close()
			from, err := sp.NewPusher(config(time.Hour))
			if err != nil {
				t.Fatal(err)
			}
			defer from.Close()
			listener, dialer := from.Socket, to.Socket
			if !pullerDials {
				listener, dialer = dialer, listener
			}
			url, err := listener.Listen(anyTLSPort)
			if err != nil {
				t.Fatal(err)
			}
			if err := dialer.Dial(url); err != nil {
				t.Fatal(err)
			}
			sent := int64(0)
			for last := int64(-1); sent != last; sent++ {
				if err := from.Send(within(t, soon), binary.BigEndian.AppendUint64(nil, uint64(sent))); err != nil {
					t.Fatal(err)
				}
				if last < 0 && listener.Stats().Accepted == 2 {
					last = sent + 100
				}
				// Otherwise the backlog could outlast the receiver's certificate.
				testwait.For(t, "it is not too far behind", func() bool { return next.Load() > sent-200 })
			}
			testwait.For(t, "all arrive", func() bool { return next.Load() == sent })
		}))
	}
}

// During renewal, a respondent gets each survey exactly once and answers it.
func TestSurveysDuringRenewal(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		var asked atomic.Int64
		r, err := sp.NewRespondent(func(context.Context, sp.Inbound) []byte {
			asked.Add(1)
			return []byte("yes")
		}, config(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if _, err := r.Listen(anyTLSPort); err != nil {
			t.Fatal(err)
		}
		v, err := sp.NewSurveyor(config(10 * time.Second))
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()
		if err := v.Dial(r.URL()); err != nil {
			t.Fatal(err)
		}
		surveys := int64(0)
		for last := int64(-1); surveys != last; surveys++ {
			time.Sleep(10 * time.Millisecond)
			if answers, missing := collect(newSurvey(t, v, within(t, soon), "?")); len(answers) != 1 || len(missing) > 0 {
				t.Fatalf("got %q, missing %v, want one answer", answers, missing)
			}
			if last < 0 && r.Stats().Accepted == 2 {
				last = surveys + 100
			}
		}
		if asked.Load() != surveys {
			t.Errorf("sent %d surveys, but the respondent got %d", surveys, asked.Load())
		}
	})
}

// The old connection stays in use while the listener accepts no replacement.
func TestRenewalKeepsTheOldConnection(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		pulled := make(chan struct{})
		rep, err := sp.NewReplier(echo, config(time.Hour))
		must(t, err)
		defer rep.Close()
		pull, err := sp.NewPuller(func(context.Context, sp.Inbound) { close(pulled) }, config(time.Hour))
		must(t, err)
		defer pull.Close()
		req, push := openRequester(t, config(time.Hour)), openPusher(t, config(time.Hour))
		for dialer, listener := range map[*sp.Socket]*sp.Socket{req.Socket: rep.Socket, pull.Socket: push.Socket} {
			url, err := listener.Listen(anyTLSPort)
			must(t, err, dialer.Dial(url), dialer.WaitConnected(t.Context(), 1))
			sp.StopListening(listener)
		}
		time.Sleep(40 * time.Minute)
		_, err = req.Request(within(t, soon), []byte("x"))
		must(t, err, push.Send(within(t, soon), nil))
		testwait.Receive(t, "the push", pulled)
	})
}

// A listener with MaxPipes 1 still gets a replacement connection before the certificate expires.
func TestRenewalAtAFullListener(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		cfg := config(time.Hour)
		cfg.MaxPipes = 1
		rep, err := sp.ListenReplier(anyTLSPort, echo, cfg)
		must(t, err)
		defer rep.Close()
		must(t, openRequester(t, config(time.Hour)).Dial(rep.URL()))
		time.Sleep(55 * time.Minute)
		if st := rep.Stats(); st.Accepted < 2 {
			t.Errorf("stats = %+v, want Accepted at least 2", st)
		}
	})
}

// Send does not wait for the backlog of a replaced connection. Order is preserved even if that connection expires
// with unwritten messages.
func TestPusherSendsDuringRenewal(t *testing.T) {
	for _, c := range []struct {
		stuck       time.Duration
		pullerDials bool
	}{{45 * time.Minute, false}, {61 * time.Minute, false}, {45 * time.Minute, true}, {61 * time.Minute, true}} {
		stuck := c.stuck
		t.Run(fmt.Sprintf("%v, puller dials %v", stuck, c.pullerDials), simulated(func(t *testing.T) {
			authority, err := pki.NewAuthority("c", pki.AuthorityConfig{})
			must(t, err)
			dir := t.TempDir()
			_, err = authority.Issue(dir, "a", pki.Leaf{Lifetime: time.Hour})
			must(t, err)
			id, err := identity.Load(dir)
			must(t, err)
			cfg := quiet(sp.Config{Identity: id})
			resume := within(t, stuck)
			var last, handled atomic.Int64
			pull, err := sp.ListenPuller(anyTLSPort, func(_ context.Context, in sp.Inbound) {
				n := int64(in.Body[0])
				if before := last.Swap(n); before >= n {
					t.Errorf("got message %d after %d, want increasing numbers", n, before)
				}
				handled.Add(1)
				if n == 1 {
					<-resume.Done()
				}
			}, cfg)
			must(t, err)
			defer pull.Close()
			push := openPusher(t, cfg)
			if c.pullerDials {
				url, err := push.Listen(anyTLSPort)
				must(t, err, pull.Dial(url))
			} else {
				must(t, push.Dial(pull.URL()))
			}
			for n := byte(1); n <= 50; n++ {
				must(t, push.Send(within(t, soon), []byte{n}, make([]byte, 64<<10)))
				if n == 40 {
					_, err = authority.Issue(dir, "a", pki.Leaf{Lifetime: 24 * time.Hour})
					must(t, err)
					_, err = id.Reload()
					must(t, err)
					time.Sleep(35 * time.Minute)
				}
			}
			must(t, push.Shutdown(within(t, time.Hour)))
			expired := stuck > time.Hour
			if st := push.Stats(); last.Load() != 50 || expired != (st.Resent > 0) || !expired && handled.Load() != 50 {
				t.Errorf("last %d, %d handled, stats = %+v, want last 50, and resends after expiry or else 50 handled", last.Load(), handled.Load(), st)
			}
		}))
	}
}

// A listener other than a Pusher of this release would spread its messages over both connections, so the Puller
// retires the old connection first.
func TestPullerRenewalAtNonPusherListener(t *testing.T) {
	simulate(t, func(t *testing.T) {
		config := certificates(t)
		bridge, err := sp.NewBridge(sp.RolePush, config(time.Hour))
		must(t, err)
		defer bridge.Close()
		pull, err := sp.NewPuller(func(context.Context, sp.Inbound) {}, config(time.Hour))
		must(t, err)
		defer pull.Close()
		url, err := bridge.Front.Listen(anyTLSPort)
		must(t, err, pull.Dial(url))
		time.Sleep(31 * time.Minute)
		if st := bridge.Front.Stats(); st.Accepted != 2 || st.Pipes != 1 {
			t.Errorf("stats = %+v, want Accepted 2 and Pipes 1", st)
		}
	})
}

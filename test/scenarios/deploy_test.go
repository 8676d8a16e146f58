package scenarios

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// webReplica returns the configuration of a member of @role=web that passes broadcasts to handle.
func webReplica(name string, handle broadcast.HandlerFunc) parley.Config {
	if handle == nil {
		handle = func(context.Context, broadcast.Message) error { return nil }
	}
	return parley.Config{Name: name, Cluster: cluster.Config{Tags: map[string]string{"role": "web"}}, BroadcastHandler: handle}
}

// joinNow starts a node and returns as soon as it has joined. Unlike Cluster.Start, it does not wait until the other
// members list it.
func joinNow(t *testing.T, c *parleytest.Cluster, cfg parley.Config, seed *parley.Node) *parley.Node {
	t.Helper()
	cfg = c.Config(cfg)
	cfg.Seeds = []string{seed.Addr()}
	n, err := parley.Start(cfg)
	if err == nil {
		err = n.Join(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func withAndWithoutCertificates(t *testing.T, test func(*testing.T, *parleytest.Cluster)) {
	for name, newCluster := range map[string]func(testing.TB) *parleytest.Cluster{"unsecured": parleytest.New, "secured": parleytest.NewSecured} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newCluster(t)) })
		})
	}
}

func TestBroadcastIncludesANodeThatHasJoined(t *testing.T) {
	for name, variant := range map[string]struct {
		link parleytest.Link
		tags map[string]string
	}{
		"plain": {},
		"lossy": {link: parleytest.Link{Loss: 0.05}},
		// With a certificate, such tags leave no space for the mailbox in the gossip metadata.
		"full metadata": {tags: map[string]string{"t": strings.Repeat("x", 128), "u": strings.Repeat("x", 10)}},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
				var members []*parley.Node
				for i := range 12 {
					members = append(members, c.Start(webReplica(fmt.Sprint("r", i), nil)))
				}
				c.SetLinks(variant.link)
				for i := range 3 {
					time.Sleep(3 * time.Second)
					cfg := webReplica(fmt.Sprint("new", i), nil)
					cfg.Cluster.Tags = variant.tags
					n := joinNow(t, c, cfg, members[0])
					var wg sync.WaitGroup
					for _, sender := range members {
						wg.Go(func() {
							if r, err := sender.Broadcast.Reliable(t.Context(), "drop", nil); !slices.Contains(r.Handled, n.Name()) {
								t.Errorf("%s has missed the broadcast of %s: %+v, %v", n.Name(), sender.Name(), r, err)
							}
						})
					}
					wg.Wait()
				}
			})
		})
	}
}

func TestRollingDeployCausesNoBroadcastErrors(t *testing.T) {
	withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
		random := testwait.Rand(t.Name())
		var handled sync.Map // by node and message ID
		replica := func(name string) parley.Config {
			return webReplica(name, func(_ context.Context, m broadcast.Message) error {
				handled.Store(name+m.ID.String(), true)
				time.Sleep(time.Duration(random.IntN(3)) * time.Millisecond)
				return nil
			})
		}
		names := []string{"r0", "r1", "r2", "r3"}
		sender := c.Start(parley.Config{Name: "sender"})
		for _, name := range names {
			c.Start(replica(name))
		}
		c.SetLinks(parleytest.Link{RoundTrip: time.Duration(random.IntN(8)) * time.Millisecond})

		check := func(r broadcast.Receipt, err error) {
			if all := slices.AppendSeq(slices.Clone(r.Handled), maps.Keys(r.Unreached)); err != nil || len(all) != len(names) {
				t.Errorf("got %+v, %v; want no error and every replica in the receipt", r, err)
			}
			for name, why := range r.Unreached {
				e, wasSent := errors.AsType[*unicast.Error](why)
				if _, ok := handled.Load(name + r.ID.String()); ok && (!wasSent || e.Outcome == unicast.NotDelivered) {
					t.Errorf("%s has handled the message, but the receipt reports: %v", name, why)
				}
			}
		}
		deploying, done := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer done()
		headers, err := codec.NewHeaders("trace", "1")
		must(t, err)
		withHeaders := codec.WithHeaders(t.Context(), headers)
		for _, send := range []func() (broadcast.Receipt, error){
			func() (broadcast.Receipt, error) { return sender.Broadcast.Reliable(t.Context(), "drop", nil) },
			func() (broadcast.Receipt, error) { return sender.Broadcast.Reliable(withHeaders, "drop", nil) },
			func() (broadcast.Receipt, error) { return sender.Broadcast.To(t.Context(), "@role=web", "drop", nil) },
		} {
			wg.Go(func() {
				for await.Sleep(deploying, time.Duration(random.IntN(10_000))*time.Microsecond) && !t.Failed() {
					check(send())
				}
			})
		}
		for range testwait.Size(2, 10) {
			for _, name := range names {
				time.Sleep(time.Duration(random.IntN(300)) * time.Millisecond)
				c.Stop(name)
				time.Sleep(time.Duration(random.IntN(2)*random.IntN(300)) * time.Millisecond)
				joinNow(t, c, replica(name), sender)
			}
		}
	})
}

func TestBroadcastDuringALongShutdown(t *testing.T) {
	withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
		sender := c.Start(parley.Config{Name: "sender"})
		c.Start(webReplica("steady", nil))
		cfg := webReplica("leaving", nil)
		cfg.Cluster.Tags["role"] = "single"
		cfg.Handler = parley.HandlerFunc(func(context.Context, parley.Message) ([]byte, error) {
			time.Sleep(10 * time.Second)
			return nil, nil
		})
		leaving := c.Start(cfg)
		check := func(phase string) {
			begun := time.Now()
			r, err := sender.Broadcast.Reliable(t.Context(), "drop", nil)
			if err != nil || r.Unreached["leaving"] == nil || r.Complete() == nil || time.Since(begun) > 100*time.Millisecond {
				t.Errorf("%s: got %+v, %v after %v; want the node reported as unreached immediately", phase, r, err, time.Since(begun))
			}
			if r, err := sender.Broadcast.To(t.Context(), "@role=single", "drop", nil); !errors.Is(err, broadcast.ErrAlone) && !errors.Is(err, cluster.ErrEmptyGroup) {
				t.Errorf("%s, as the only recipient: got %+v, %v; want ErrAlone or ErrEmptyGroup", phase, r, err)
			}
		}

		var wg sync.WaitGroup
		wg.Go(func() { _ = sender.Mail.Send(t.Context(), "leaving", "slow", nil) })
		time.Sleep(time.Second)
		wg.Go(func() { _ = leaving.Mail.Shutdown(t.Context()) })
		time.Sleep(time.Millisecond)
		check("the mailbox is closing")
		time.Sleep(3 * time.Second)
		check("the mailbox is withdrawn")
		wg.Wait()
		c.Stop("leaving")
		check("the node has left")

		c.StartBare(cluster.Config{Name: "leaving"})
		if r, err := sender.Broadcast.Reliable(t.Context(), "drop", nil); err != nil || !slices.Equal(r.Written, []string{"leaving"}) {
			t.Errorf("got %+v, %v; want the message written to the new instance, which has no mailbox", r, err)
		}
	})
}

// In each case the member leaves or crashes while its handler is running.
func TestBroadcastInterruptedAtAMember(t *testing.T) {
	leaveAbruptly := func(_ *testing.T, c *parleytest.Cluster) {
		n := c.Node("busy")
		_ = n.Cluster.Leave(context.Background())
		c.Kill("busy")
	}
	for name, test := range map[string]struct {
		interrupt          func(*testing.T, *parleytest.Cluster)
		isAlone, isFailure bool
	}{
		"leave":                   {interrupt: leaveAbruptly},
		"leave as only recipient": {interrupt: leaveAbruptly, isAlone: true, isFailure: true},
		"leave and restart unnoticed": {interrupt: func(t *testing.T, c *parleytest.Cluster) {
			c.SetLink("sender", "busy", parleytest.Link{Loss: 1})
			leaveAbruptly(t, c)
			joinNow(t, c, webReplica("busy", nil), c.Node("steady"))
			time.Sleep(time.Second)
			c.SetLink("sender", "busy", parleytest.Link{})
		}},
		"crash": {isFailure: true, interrupt: func(_ *testing.T, c *parleytest.Cluster) { c.Kill("busy") }},
		"crash and restart": {isFailure: true, interrupt: func(t *testing.T, c *parleytest.Cluster) {
			c.Kill("busy")
			joinNow(t, c, webReplica("busy", nil), c.Node("steady"))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutCertificates(t, func(t *testing.T, c *parleytest.Cluster) {
				sender := c.Start(parley.Config{Name: "sender"})
				c.Start(webReplica("busy", func(ctx context.Context, _ broadcast.Message) error {
					<-ctx.Done()
					return ctx.Err()
				}))
				if !test.isAlone {
					c.Start(webReplica("steady", nil))
				}
				var wg sync.WaitGroup
				defer wg.Wait()
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					r, err := sender.Broadcast.Reliable(ctx, "drop", nil)
					why := r.Unreached["busy"]
					if test.isFailure {
						why = r.Failed["busy"]
					}
					if e, _ := errors.AsType[*unicast.Error](why); e == nil || e.Outcome != unicast.Unknown || (err != nil) != test.isFailure {
						t.Errorf("got %+v, %v; want an unknown outcome for busy", r, err)
					}
				})
				time.Sleep(time.Second)
				test.interrupt(t, c)
			})
		})
	}
}

// The new instance interrupts the calls before the old instance's leave message arrives.
func TestBroadcastToAMemberThatIsReplacedBeforeItLeaves(t *testing.T) {
	for name, test := range map[string]struct{ grace, roundTrip time.Duration }{
		"short grace": {grace: 500 * time.Millisecond},
		"long grace":  {grace: 30 * time.Second},
		"slow links":  {grace: 30 * time.Second, roundTrip: 600 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, c *parleytest.Cluster) {
				sender := c.Start(parley.Config{Name: "sender"})
				c.Start(webReplica("steady", nil))
				busy := c.Start(webReplica("busy", func(ctx context.Context, _ broadcast.Message) error {
					<-ctx.Done()
					return ctx.Err()
				}))
				c.SetLinks(parleytest.Link{RoundTrip: test.roundTrip})
				time.Sleep(30 * time.Second) // the nodes measure the round trip
				var wg sync.WaitGroup
				defer wg.Wait()
				for range 20 {
					wg.Go(func() {
						ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
						defer cancel()
						r, err := sender.Broadcast.Reliable(ctx, "drop", nil)
						if e, _ := errors.AsType[*unicast.Error](r.Unreached["busy"]); err != nil || e == nil || e.Outcome != unicast.Unknown {
							t.Errorf("got %+v, %v; want busy unreached with an unknown outcome", r, err)
						}
					})
				}
				time.Sleep(5 * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), test.grace)
				t.Cleanup(cancel)
				wg.Go(func() { _ = busy.Shutdown(ctx) }) // it interrupts the handlers
				time.Sleep(100 * time.Millisecond)
				cfg := c.Config(webReplica("second-host", nil))
				cfg.Name = "busy"
				must(t, open(t, cfg).Join(t.Context()))
			})
		})
	}
}

func TestHandlerErrorDuringAShutdownIsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		sender := c.Start(parley.Config{Name: "sender"})
		c.Start(webReplica("steady", nil))
		leaving := c.Start(webReplica("leaving", func(context.Context, broadcast.Message) error {
			time.Sleep(3 * time.Second)
			return fmt.Errorf("a nested call failed: %w", unicast.ErrClosing)
		}))
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			time.Sleep(time.Second)
			_ = leaving.Mail.Shutdown(t.Context())
		})
		if r, err := sender.Broadcast.Reliable(t.Context(), "drop", nil); !errors.As(r.Failed["leaving"], new(*unicast.RemoteError)) {
			t.Errorf("got %+v, %v; want a RemoteError from the leaving node", r, err)
		}
	})
}

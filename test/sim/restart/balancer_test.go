//go:build integration

package restart

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

var balancer = netip.MustParseAddrPort("10.2.0.1:7946")

func retryingBalancer(m *machine) { m.cfg.RetryJoin = []string{balancer.String()} }

// balance sends the balancer's connections to the machines in turn, skipping those that are not running.
func (w *world) balance(turns ...*machine) {
	hosts := make(map[*machine]*simnet.Host)
	var backends []*simnet.Host
	for _, m := range turns {
		if hosts[m] == nil {
			hosts[m] = w.net.Start(m.addr.Addr()).Host()
		}
		backends = append(backends, hosts[m])
	}
	w.net.Balance(balancer, cluster.DefaultPort, backends...)
}

func (w *world) balanceRandomly(rnd *rand.Rand, all ...*machine) {
	turns := make([]*machine, 10_000)
	for i := range turns {
		turns[i] = all[rnd.IntN(len(all))]
	}
	w.balance(turns...)
}

type divertedNetwork struct {
	*simnet.Process
	w *world
}

func (n divertedNetwork) DialContext(ctx context.Context, addr string) (net.Conn, error) {
	if addr == balancer.String() && n.w.divert != nil {
		addr = cmp.Or(n.w.divert(), addr)
	}
	return n.Process.DialContext(ctx, addr)
}

// addDeadBackend makes the balancer refuse or hang up on the connections whose number isDead selects.
func (w *world) addDeadBackend(hangsUp bool, isDead func(turn int) bool) {
	addr := w.address(999)
	dead := w.net.Start(addr.Addr())
	if hangsUp {
		l, err := dead.Listen(addr.String())
		must(w.t, err)
		w.t.Cleanup(dead.Kill)
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_ = conn.Close()
			}
		}()
	}
	var turns atomic.Int64
	w.divert = func() string {
		if isDead(int(turns.Add(1))) {
			return addr.String()
		}
		return ""
	}
}

// joinBalancer starts the node as an agent with --join does.
func (m *machine) joinBalancer() error {
	if err := m.open(); err != nil {
		return err
	}
	_, err := m.Join(m.w.t.Context(), balancer.String())
	if errors.Is(err, cluster.ErrSelf) {
		return nil
	}
	return err
}

func rejoinAttempts(all []*machine) (sum uint64) {
	for _, m := range all {
		sum += m.Stats().RejoinAttempts
	}
	return sum
}

func TestNodesBehindARandomBalancerFormOneCluster(t *testing.T) {
	for run := range testwait.Size(12, 200) {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			t.Parallel()
			simulate(t, func(t *testing.T, w *world) {
				rnd := testwait.Rand(t.Name())
				isSecured, isRetrying := run&1 != 0, run&2 != 0
				all := make([]*machine, 2+rnd.IntN(19))
				for i := range all {
					all[i] = w.newMachine(fmt.Sprint("n", i))
					if isSecured {
						withFiles(all[i])
					}
				}
				w.balanceRandomly(rnd, all...)
				if run%12 >= 8 { // a third of the backends are dead, so a single Join may fail
					turns := rnd.Perm(9999)
					w.addDeadBackend(isRetrying, func(turn int) bool { return turns[turn%len(turns)]%3 == 0 })
					isRetrying = true
				}
				w.net.Add(simnet.Fault{Latency: time.Duration(1+rnd.IntN(10)) * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
				spread := []time.Duration{time.Millisecond, time.Second, 20 * time.Second}[rnd.IntN(3)]
				var wg sync.WaitGroup
				for _, m := range all {
					delay, start := time.Duration(rnd.Int64N(int64(spread))), m.joinBalancer
					if isRetrying {
						retryingBalancer(m)
						start = m.tryStart
					}
					wg.Go(func() {
						time.Sleep(delay)
						if err := start(); err != nil {
							t.Errorf("%s did not start: %v", m.cfg.Name, err)
						}
					})
				}
				if wg.Wait(); t.Failed() {
					return
				}
				w.awaitUnited(time.Minute, all...)
				time.Sleep(20 * time.Second)
				for _, m := range all {
					if seeds := m.Seeds(); len(seeds) != 1 || seeds[0].Dead && w.divert == nil {
						t.Errorf("%s has the seeds %+v, want the balancer, and working", m.Name(), seeds)
					}
				}
			})
		})
	}
}

func TestJoinThroughARoundRobinBalancerWithADeadBackend(t *testing.T) {
	for name, r := range roles {
		for _, hangsUp := range []bool{false, true} {
			for _, backends := range []int{2, 3} {
				t.Run(fmt.Sprintf("%s, hangs up %v, 1 of %d", name, hangsUp, backends), func(t *testing.T) {
					simulate(t, func(t *testing.T, w *world) {
						all := w.cluster(2, r.all...)
						w.balance(all...)
						w.addDeadBackend(hangsUp, func(turn int) bool { return turn%backends == 1 })
						once := w.newMachine("once", slices.Concat(r.all, r.second)...)
						must(t, once.joinBalancer())
						w.awaitUnited(5*time.Second, append(all, once)...)

						later := w.newMachine("later", slices.Concat(r.all, r.second, []option{retryingBalancer})...)
						heal := w.partition(later)
						later.start()
						heal()
						w.awaitUnited(15*time.Second, append(all, once, later)...)
					})
				})
			}
		}
	}
}

func TestPairsBehindABalancerMergeAtABoundedRate(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var all []*machine
		for i := range 15 {
			a, b := w.newMachine(fmt.Sprint("a", i), retryingBalancer), w.newMachine(fmt.Sprint("b", i), retryingBalancer)
			w.balance(a)
			a.start()
			b.start()
			all = append(all, a, b)
		}
		w.balanceRandomly(testwait.Rand(t.Name()), all...)
		w.awaitUnited(time.Minute, all...)
		time.Sleep(2 * time.Minute)
		const period = 2 * time.Minute
		before := rejoinAttempts(all)
		time.Sleep(period)
		if dials := rejoinAttempts(all) - before; dials == 0 || dials > uint64(period/time.Second) {
			t.Errorf("the cluster dialed the balancer %d times in %v, want at least once and at most once a second", dials, period)
		}
	})
}

func TestSeedThatLedOnlyToTheNodeHasNotResponded(t *testing.T) {
	for name, options := range map[string][]option{"unsecured": nil, "secured": {withFiles}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				a, b := w.newMachine("a", options...), w.run("b", options...)
				w.balance(a)
				must(t, a.joinBalancer())
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
				defer cancel()
				if err := a.JoinWait(ctx, balancer.String()); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("JoinWait: got %v, want it to keep waiting", err)
				}
				if s := a.Seeds()[0]; !s.Dead || errors.Is(s.Err, cluster.ErrSelf) || friend.Of(a.Node).CheckJoined() == nil {
					t.Errorf("got the seed %+v, want it dead and the node not joined", s)
				}
				w.balance(a, b)
				w.awaitUnited(15*time.Second, a, b)
				w.balance(a)
				for range 180 {
					time.Sleep(time.Second)
					if s := a.Seeds()[0]; s.Dead {
						t.Fatalf("got the seed %+v, want it working once the node has a peer", s)
					}
				}
			})
		})
	}
}

func TestRetriesDoNotPullInAStrangerBehindTheBalancer(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		ours := []*machine{w.newMachine("a", retryingBalancer), w.newMachine("b", retryingBalancer)}
		w.balance(ours...)
		ours[0].start()
		ours[1].start()
		other := w.run("other")
		stranger := w.run("stranger", joining(other))
		time.Sleep(10 * time.Second)
		w.balanceRandomly(testwait.Rand(t.Name()), append(slices.Clone(ours), stranger)...)
		time.Sleep(20 * time.Minute)
		w.awaitUnited(0, ours...)
		w.awaitUnited(0, other, stranger)
	})
}

func TestEveryAddressOfALongSeedListIsTried(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		seed := w.newMachine("seed")
		list := []string{seed.addr.String()}
		for i := range 199 {
			addr := w.address(1000 + i)
			w.net.Power(addr.Addr(), false)
			list = append(list, addr.String())
		}
		late := w.newMachine("late")
		late.cfg.SeedCommand = func(context.Context, string) ([]byte, error) { return []byte(strings.Join(list, "\n")), nil }
		must(t, late.open())
		if _, err := late.Join(t.Context(), "exec:list"); err == nil || !strings.Contains(err.Error(), " of 200 addresses") {
			t.Errorf("Join: got %v, want an error that counts the addresses", err)
		}
		must(t, late.RetryJoin("exec:list"))
		w.within(5*time.Minute, "the retries have tried every address", func() bool {
			return strings.Contains(fmt.Sprint(late.Seeds()[0].Err), "tried 200 of 200 addresses")
		})
		seed.start()
		w.awaitUnited(5*time.Minute, seed, late)
	})
}

// A backend that stops during the dial-back must not report the cancelled dial as a result.
func TestStoppingSeedDoesNotCallANodeUnreachable(t *testing.T) {
	for delay := time.Duration(0); delay < time.Second; delay += 50 * time.Millisecond {
		t.Run(delay.String(), func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				all := w.cluster(2)
				w.net.Add(simnet.Fault{Latency: 50 * time.Millisecond, Hits: func(_, _ netip.Addr) bool { return true }})
				var wg sync.WaitGroup
				defer wg.Wait()
				joiner := w.newMachine("joiner", joining(all[0]))
				wg.Go(func() {
					time.Sleep(delay)
					all[0].leave()
				})
				if err := joiner.tryStart(); errors.Is(err, cluster.ErrUnreachableFrom) {
					t.Error(err)
				}
			})
		})
	}
}

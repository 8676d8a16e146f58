//go:build integration

package chaos_test

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/history"
)

// short is the default minimum duration of a run. A run continues until its floor is reached.
const short = 200 * time.Millisecond

// socketBuffer is the size of each of the Proxy's send and receive buffers. The kernel doubles it.
const socketBuffer = 256 << 10

// A run is the state that a test's lanes share. It finishes when the minimum duration has passed and its floor is
// reached.
type run struct {
	t       *testing.T
	seed    uint64
	h       *history.History
	node    *history.Node // the receiver, in tests that have only one
	began   time.Time
	enough  atomic.Bool
	aborted atomic.Bool
	orderly atomic.Int64 // connections that closed without a fault
	late    chaos.Times  // how long calls took to return after their context or connection finished

	mu      sync.Mutex
	proxies []*chaos.Proxy
}

func newRun(t *testing.T) *run {
	r := &run{t: t, seed: chaos.Seed(t), h: history.New(history.Bounds{Late: maxLate}), began: time.Now()}
	r.node = r.h.Node("receiver", 1)
	return r
}

// sender returns a new Sender for r.node. Pushes must arrive in order, and a connection may lose only its last ones.
func (r *run) sender(kind history.Kind, name string, args ...any) *history.Sender {
	cfg := history.SenderConfig{Name: fmt.Sprintf(name, args...), From: "sender", To: r.node.Name(), Kind: kind}
	if kind == history.Push {
		cfg.Sequence = history.NoGaps
	}
	return r.h.Sender(cfg)
}

// listen starts a proxy whose faults count for this run.
func (r *run) listen(name string, cfg chaos.Config) *chaos.Proxy {
	cfg.Seed = chaos.Derive(r.seed, name)
	p := listen(r.t, cfg)
	r.mu.Lock()
	r.proxies = append(r.proxies, p)
	r.mu.Unlock()
	return p
}

func (r *run) counts() (sum chaos.Counts) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.proxies {
		sum = sum.Add(p.Counts())
	}
	return sum
}

// A floor is the minimum activity that makes a run meaningful.
type floor struct {
	cuts, resets, halfCloses, blackHoles int64
	splits, delays, stalls               int64
	orderly                              int64       // connections that closed without a fault
	handled                              int         // messages
	also                                 func() bool // anything else; may be nil
}

func (r *run) reached(f floor) bool {
	c, t := r.counts(), r.h.Tally()
	return r.orderly.Load() >= f.orderly && c.Cuts >= f.cuts && c.Resets >= f.resets && c.HalfCloses >= f.halfCloses && c.BlackHoles >= f.blackHoles &&
		c.Splits >= f.splits && c.Delays >= f.delays && c.Stalls >= f.stalls && t.Handled >= f.handled &&
		(f.also == nil || f.also())
}

// watch stops the run once the minimum duration has passed and f is reached, or on the first violation.
func (r *run) watch(f floor) {
	end := r.began.Add(testwait.Duration(short))
	for !r.over() {
		now := time.Now()
		reached := r.reached(f)
		switch {
		case r.h.Found():
			r.enough.Store(true)
		case now.After(end) && reached:
			r.enough.Store(true)
		case now.After(end.Add(2 * time.Minute)):
			r.t.Errorf("the run did not reach its floor: %v; %v", r.counts(), r.h.Tally())
			r.enough.Store(true)
		default:
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func (r *run) over() bool { return r.enough.Load() || r.aborted.Load() }

// abort records a violation and stops the run.
func (r *run) abort(format string, args ...any) {
	r.h.Wrong(format, args...)
	r.aborted.Store(true)
}

// eventually is like testwait.For but may be called from any goroutine.
func (r *run) eventually(what string, ok func() bool) bool {
	for end := time.Now().Add(waitLimit); !ok(); time.Sleep(200 * time.Microsecond) {
		if time.Now().After(end) {
			r.abort("not within %v: %s", waitLimit, what)
			return false
		}
	}
	return true
}

// wait waits for calls that should return promptly. On timeout it logs all stacks and aborts the run.
func (r *run) wait(what string, wg *sync.WaitGroup) bool {
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-time.After(waitLimit):
	}
	stacks := make([]byte, 1<<20)
	r.t.Logf("%s", stacks[:runtime.Stack(stacks, true)])
	r.abort("not within %v: %s", waitLimit, what)
	return false
}

// anyPort returns a listen URL with the scheme that cfg requires.
func anyPort(cfg sp.Config) string {
	if cfg.TLS != nil {
		return "tls+tcp://127.0.0.1:0"
	}
	return "tcp://127.0.0.1:0"
}

// target returns the host:port of url.
func target(url string) string         { return url[strings.Index(url, "://")+len("://"):] }
func viaProxy(addr, url string) string { return strings.TrimSuffix(url, target(url)) + addr }

// selfSignedTLS returns a TLS configuration for both client and server.
func selfSignedTLS(t testing.TB) *tls.Config {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(24 * time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	der, err := x509.CreateCertificate(nil, template, template, public, key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, RootCAs: roots}
}

// kept holds a body that a handler has taken ownership of, to check that it is never overwritten.
type kept struct {
	r    *run
	mu   sync.Mutex
	body []byte
	m    history.Message
}

// swap checks the previous body and replaces it.
func (k *kept) swap(body []byte, m history.Message) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.body != nil {
		if again, err := history.Parse(k.body); err != nil || again != k.m {
			k.r.h.Wrong("a body changed after Take: %+v became %+v, %v", k.m, again, err)
		}
	}
	k.body, k.m = body, m
}

// maxLate bounds how late a call may return on a busy machine.
const maxLate = waitLimit

// report verifies the history and logs the run's statistics.
func (r *run) report() {
	r.t.Helper()
	r.h.Verify(r.t, history.Floor{})
	p50, _ := r.late.Quantile(0.5)
	p99, n := r.late.Quantile(0.99)
	longest, _ := r.late.Quantile(1)
	r.t.Logf("in %v: %v", time.Since(r.began).Round(time.Millisecond), r.counts())
	r.t.Logf("after their context or connection ended, %d calls returned within %v at the median, %v at 99%%, %v at most", n, p50, p99, longest)
	if longest > maxLate {
		r.t.Errorf("a call returned %v after its context or connection had ended", longest)
	}
}

// newRand returns a random source derived from the run's seed and a purpose.
func (r *run) newRand(purpose string, args ...any) *rand.Rand {
	return rand.New(rand.NewPCG(chaos.Derive(r.seed, fmt.Sprintf(purpose, args...)), 1))
}

// size returns a random message size. Most are small, and a few are hundreds of kilobytes.
func size(rnd *rand.Rand) int {
	top := 12.0
	switch rnd.IntN(100) {
	case 0:
		top = 18.3
	case 1, 2, 3, 4, 5:
		top = 16
	}
	return int(math.Exp2(5 + rnd.Float64()*(top-5)))
}

// limit returns a context that expires within milliseconds with probability 1/soon (never if soon is 0), and
// otherwise has a long timeout. Call done after the call returns; it returns the time at which the context expired,
// or zero.
func (r *run) limit(rnd *rand.Rand, soon int) (ctx context.Context, done func() time.Time) {
	if soon == 0 || rnd.IntN(soon) != 0 {
		ctx, cancel := context.WithTimeout(context.Background(), 2*waitLimit)
		return ctx, func() time.Time { cancel(); return time.Time{} }
	}
	d := time.Duration(rnd.Int64N(int64(8 * time.Millisecond)))
	var at atomic.Pointer[time.Time] // when ctx expired
	var cancel context.CancelFunc
	if rnd.IntN(2) == 0 {
		ctx, cancel = context.WithTimeout(context.Background(), d)
	} else {
		ctx, cancel = context.WithCancel(context.Background())
		timer := time.AfterFunc(d, cancel)
		old := cancel
		cancel = func() { timer.Stop(); old() }
	}
	stop := context.AfterFunc(ctx, func() { now := time.Now(); at.Store(&now) })
	return ctx, func() time.Time {
		now := time.Now()
		stop()
		defer cancel()
		ended := at.Load()
		if ended == nil {
			return time.Time{}
		}
		r.late.Add(max(0, now.Sub(*ended)))
		return *ended
	}
}

// checkRefusal checks that err matches ErrNotSent but not ErrConnectionLost.
func (r *run) checkRefusal(err error) {
	switch {
	case !errors.Is(err, sp.ErrNotSent):
		r.h.Wrong("an error that does not match ErrNotSent: %v", err)
	case errors.Is(err, sp.ErrConnectionLost):
		r.h.Wrong("an error that matches ErrNotSent and ErrConnectionLost: %v", err)
	}
}

// checkStats checks that an endpoint saw no protocol errors. A fault may truncate a connection's data but never
// corrupts it.
func (r *run) checkStats(what string, st sp.Stats) {
	if st.TooLarge != 0 || st.Malformed != 0 || st.Stall != 0 {
		r.h.Wrong("%s: received what nobody has sent: %+v", what, st)
	}
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// held returns how many bytes the sockets and the Proxy between a sender and its target can buffer, or 0 if this
// system gives no bound.
func held() int {
	if runtime.GOOS != "linux" {
		return 0
	}
	const unsent = 512 << 10 // the limit on unsent data in the sender's socket; see package sp
	const packet = 64 << 10  // the kernel may exceed each buffer by this much
	return unsent + 2*2*socketBuffer + chaos.PieceSize + 5*packet
}

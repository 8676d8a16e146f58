package sharedoutbox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// slowCall is how long a call may take before the client checks whether the leader has been replaced.
	slowCall = 300 * time.Millisecond

	minProbeInterval = 25 * time.Millisecond
	maxProbeInterval = 500 * time.Millisecond

	maxKnownServers = 16 // including servers that are known only from redirects
)

var errLeaderChanged = errors.New("another server became the leader")

// route identifies the node that serves the outbox.
type route struct {
	host string

	// current is canceled once another node serves the outbox. A call to a frozen leader would otherwise never return.
	current context.Context
	replace context.CancelFunc
}

// leaderFinder tracks which server is the leader. It probes all servers concurrently, but only while calls are
// failing or slow. Calls wait for the result instead of trying each server, so a call that finds no leader is known
// not to have been delivered.
type leaderFinder struct {
	listed []string
	ping   pingFunc
	log    *slog.Logger

	ctx    context.Context
	cancel context.CancelFunc
	tasks  await.TaskGroup

	mu         sync.Mutex
	servers    map[string]*probeState
	route      *route
	lostAt     time.Time // when route stopped working; zero while it works
	generation int64     // the outbox generation that last served a call
	found      await.Notifier
}

type pingFunc func(ctx context.Context, host string, previous time.Duration) (*reply, error)

type probeState struct {
	isRunning bool
	next      time.Time
	reply     *reply // reply to the last probe, or nil
	err       error
	duration  time.Duration // duration of the last probe; only the running probe uses it
}

func newLeaderFinder(listed []string, ping pingFunc, log *slog.Logger) *leaderFinder {
	f := &leaderFinder{listed: listed, ping: ping, log: log, servers: make(map[string]*probeState)}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	for _, name := range listed {
		f.servers[name] = new(probeState)
	}
	f.route = newRoute(listed[0])
	if len(listed) > 1 {
		f.lostAt = time.Now()
	}
	return f
}

func newRoute(host string) *route {
	r := &route{host: host}
	r.current, r.replace = context.WithCancel(context.Background())
	return r
}

func (f *leaderFinder) close() {
	f.cancel()
	f.tasks.Close()
	f.tasks.Wait()
}

func (f *leaderFinder) isServer(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.servers[name] != nil
}

// hasChoice reports whether more than one server is known. Even with a single host in --outbox-at, redirects can reveal
// others.
func (f *leaderFinder) hasChoice() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.servers) > 1
}

// await returns a working route. If ctx is done first, the error is a *redirect that explains why there is none.
func (f *leaderFinder) await(ctx context.Context) (*route, error) {
	backoff := await.Backoff{Min: minProbeInterval, Max: 4 * minProbeInterval}
	for {
		f.mu.Lock()
		route, works := f.route, f.lostAt.IsZero()
		if works {
			f.mu.Unlock()
			return route, nil
		}
		found := f.found.Next()
		f.mu.Unlock()
		f.probeAll()
		select {
		case <-found:
		case <-time.After(backoff.Next()):
		case <-ctx.Done():
			return nil, f.explain()
		case <-f.ctx.Done():
			return route, nil // the transport reports that the agent has shut down
		}
	}
}

// watch returns a context for one attempt, which is canceled if the leader changes. The caller must call done.
func (f *leaderFinder) watch(ctx context.Context, r *route) (_ context.Context, done func()) {
	if !f.hasChoice() {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	slow := time.AfterFunc(slowCall, func() {
		defer context.AfterFunc(r.current, func() { cancel(errLeaderChanged) })()
		for f.probeAll(); await.Sleep(ctx, slowCall/2); {
			f.probeAll()
		}
	})
	return ctx, func() {
		slow.Stop()
		cancel(nil)
	}
}

func (f *leaderFinder) served(r *route, generation int64) {
	f.mu.Lock()
	previous := f.generation
	f.generation = cmp.Or(generation, previous)
	f.mu.Unlock()
	if previous != 0 && generation != 0 && generation != previous {
		f.log.Warn("the shared outbox was recovered or created again, so earlier jobs may be lost", "leader", r.host)
	}
}

func (f *leaderFinder) failed(r *route, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.learnLocked(err)
	if r == f.route {
		f.loseRouteLocked()
	}
}

func (f *leaderFinder) loseRouteLocked() {
	if f.lostAt.IsZero() && len(f.servers) > 1 {
		f.lostAt = time.Now()
	}
}

func (f *leaderFinder) learnLocked(err error) {
	to, ok := errors.AsType[*redirect](err)
	if ok && codec.ValidName(to.Leader) == nil && f.servers[to.Leader] == nil && len(f.servers) < maxKnownServers {
		f.servers[to.Leader] = new(probeState)
	}
}

// probeAll starts the probes that are due. Probes are rate-limited per server, and become less frequent as an outage
// continues.
func (f *leaderFinder) probeAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	interval := slowCall / 3
	if !f.lostAt.IsZero() {
		interval = min(max(time.Since(f.lostAt)/10, minProbeInterval), maxProbeInterval)
	}
	for name, p := range f.servers {
		if !p.isRunning && !time.Now().Before(p.next) {
			p.next = time.Now().Add(interval)
			p.isRunning = f.tasks.Start(func() { f.probe(name, p) })
		}
	}
}

func (f *leaderFinder) probe(name string, p *probeState) {
	started := time.Now()
	r, err := f.ping(f.ctx, name, p.duration)
	p.duration = time.Since(started)
	f.mu.Lock()
	defer f.mu.Unlock()
	p.isRunning, p.reply, p.err = false, r, err
	f.learnLocked(err)
	if r == nil || isTransient(err) || r.Generation == 0 && !f.acceptsSingleHostLocked() {
		if name == f.route.host {
			f.loseRouteLocked()
		}
		return
	}
	if name != f.route.host {
		f.route.replace()
		f.route = newRoute(name)
	}
	f.lostAt = time.Time{}
	f.found.Notify()
}

// acceptsSingleHostLocked reports whether the client may use a listed node that serves an unreplicated outbox. That is
// allowed while a single host is being expanded to three servers, but not once any server has shown a replicated
// outbox.
func (f *leaderFinder) acceptsSingleHostLocked() bool {
	return f.generation == 0 && !slices.ContainsFunc(slices.Collect(maps.Values(f.servers)), func(p *probeState) bool {
		return p.reply == nil && p.err == nil || p.reply != nil && p.reply.Generation != 0
	})
}

// explain returns a server's own explanation of why there is no leader, or else lists the servers that do not
// respond.
func (f *leaderFinder) explain() *redirect {
	f.mu.Lock()
	defer f.mu.Unlock()
	var causes []string
	var best *probeState
	remedy := `check that --outbox-at has the node names that "parley members" shows, not addresses, and start those nodes`
	for _, name := range slices.Sorted(maps.Keys(f.servers)) {
		p := f.servers[name]
		if p.reply != nil && p.reply.Redirect != nil && (best == nil || p.next.After(best.next)) {
			best = p
		}
		if !errors.Is(p.err, cluster.ErrUnknownNode) {
			remedy = "start them with --outbox-at " + strings.Join(f.listed, ",")
		}
		_, why, _ := diagnose(failure{cause: cmp.Or(p.err, context.DeadlineExceeded)}, "")
		causes = append(causes, name+": "+why)
	}
	if best != nil && (!f.lostAt.IsZero() || time.Since(best.next) < slowCall) {
		return best.reply.Redirect
	}
	if f.lostAt.IsZero() {
		return &redirect{Reason: "its leader, " + f.route.host + ", did not respond in time", Remedy: "try again with a longer timeout"}
	}
	return &redirect{
		Reason: "none of its servers is serving it (" + strings.Join(causes, "; ") + ")",
		Remedy: remedy,
	}
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/recall"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	// joinParallel bounds the concurrent state exchanges of one Join.
	joinParallel = 64

	// firstAddresses is how many seeds, or addresses of one seed, are dialled without delay.
	firstAddresses = 3

	// hangUpRetries is how often an address that hung up is dialled again within one Join.
	// memberlist hangs up while it has 128 state exchanges under way, as in a mass start.
	hangUpRetries = 2

	// seedPause is how long a seed that answered is not checked again, unless no other member is alive.
	seedPause = 10 * time.Minute
)

// joiner makes this node part of a cluster, and keeps it one. It joins at seeds (this file), exchanges states
// (exchange.go), dials missing seeds and failed members (rejoin.go), and repairs lists that differ (digest.go).
// Each of its fields is safe for concurrent use by itself.
type joiner struct {
	node          *Node
	seeds         seeds.Book
	memory        *recall.Memory
	remembered    atomic.Uint64                    // the version of the member list that memory has seen
	missing       atomic.Pointer[[]netip.AddrPort] // some seeds and failed members, from the latest round of rejoin
	responders    sync.Map                         // a CancelFunc for each name that the node answers mDNS queries for
	rejoinNow     chan struct{}                    // buffered: wakes rejoin
	exchangeNow   chan netip.AddrPort              // buffered: the peer for the next exchange of rejoin
	selfExchanges atomic.Uint64                    // state exchanges that reached this node itself
	comparison    comparison
}

func newJoiner(n *Node) *joiner {
	j := &joiner{
		node:        n,
		memory:      recall.Load(n.name, n.settings.Cluster, n.settings.memoryDir()),
		rejoinNow:   make(chan struct{}, 1),
		exchangeNow: make(chan netip.AddrPort, 1),
		comparison:  comparison{agreed: time.Now()},
	}
	_ = j.seeds.Add(n.settings.seeds) // Config.check has bounded them
	return j
}

// Join makes one attempt to join the cluster of the seeds and returns how many seeds admitted this node.
// Those seeds list this node by then. For nodes that start together, see [Node.Bootstrap] and [Node.JoinWait].
//
// A seed is "host:port", "host" (port 7946), or an IPv6 address with or without brackets. A DNS name stands for up
// to 32 of its addresses. Seeds that answered are dialled again whenever no other member is alive.
//
// If the node is alone and no seed admits it, it tries the members that it remembers (see [Config.DataDir]), which
// then count as one seed. With [Config.Security] it asks seeds and members for revocations before it sends anything.
//
// Three further forms each find up to 32 addresses, within 10 s:
//   - "dns+srv://NAME": the hosts and ports of the SRV records of NAME.
//   - "mdns://CLUSTER": the nodes that use the same seed in the network of the advertised address. This node then
//     answers such queries until it stops.
//   - "exec:COMMAND": the addresses that [Config.SeedCommand] returns. Other words are skipped and logged.
//
// All seeds are tried concurrently, with these limits:
//
//	                                                      LAN   WAN
//	for each seed, once it is resolved                    5 s   15 s
//	for the other seeds, once one has answered            1 s   3 s
//	for a newer instance of this name to show it is live  5 s   15 s
//
// A far seed gets twelve round trips, if that is longer.
//
// Errors:
//   - [*JoinError] if no seed admitted this node. It has a [*SeedError] for each seed, and the cause of ctx.
//   - [*AddressError] for a malformed seed, before anything is dialled.
//   - [ErrNameTaken] if the cluster has a newer instance of this name. This node then stops.
//   - [ErrClosed].
func (n *Node) Join(ctx context.Context, seeds ...string) (joined int, err error) {
	defer n.sharing.beginJoin()()
	parsed, err := n.joiner.prepare(seeds)
	if err != nil {
		return 0, err
	}
	return n.joiner.join(ctx, parsed)
}

// JoinWait repeats [Node.Join] until a seed admits this node. If this node is one of the seeds, JoinWait also
// returns once another node has joined it.
//
// JoinWait returns the errors of Join that waiting does not cure. A [*JoinError] means that ctx ended, that no
// seeds were given, or that a seed failed with [ErrKeyMismatch], [ErrUnreachableFrom] or a [*CertificateError].
func (n *Node) JoinWait(ctx context.Context, seeds ...string) error {
	defer n.sharing.beginJoin()()
	parsed, err := n.joiner.prepare(seeds)
	if err != nil {
		return err
	}
	p := n.settings.profile
	var last *JoinError
	retry := await.Backoff{Min: p.rejoinMin / 4, Max: p.rejoinMax / 4}
	for {
		_, err := n.joiner.join(ctx, parsed)
		failed, ok := errors.AsType[*JoinError](err)
		switch {
		case !ok || permanent(err):
			// A success, or a failure that waiting does not cure.
			return err
		case failed.Cause != nil:
			// ctx has ended, or there are no seeds.
			if last != nil {
				failed.Seeds = last.Seeds // an interrupted attempt says nothing about the seeds
			}
			return failed
		case errors.Is(err, ErrSelf) && len(n.Recipients("")) > 0:
			// This node is a seed, and another node has joined it.
			return nil
		case last == nil:
			n.log.Info("waiting for a seed", "err", err)
		}
		last = failed
		select {
		case <-time.After(retry.Next()):
		case <-ctx.Done():
			return &JoinError{Seeds: last.Seeds, Cause: context.Cause(ctx)}
		case <-n.ctx.Done():
			return n.closedError("join")
		}
	}
}

// Bootstrap joins the cluster of the seeds, or founds it if no seed is running. Every node of a cluster can be given
// the same seeds, its own address included. A node is ready for work when Bootstrap returns a nil error.
//
// Bootstrap calls [Node.RetryJoin], tries every seed in [Node.Seeds] once, and returns how many admitted this node.
// It returns 0 and nil if no other node answered, or if there are no seeds.
//
// The errors are those of [Node.JoinWait]. The background attempts continue after a [*JoinError].
func (n *Node) Bootstrap(ctx context.Context, seeds ...string) (joined int, err error) {
	defer n.sharing.beginJoin()()
	if err := n.RetryJoin(seeds...); err != nil {
		return 0, err
	}
	n.sharing.setUntried(false)
	all := n.joiner.allSeeds()
	if len(all) == 0 && (!n.view.isAlone() || len(n.joiner.fallbackSeeds(nil)) == 0) {
		// There is nobody to ask, so this node founds the cluster or is in one already.
		return 0, nil
	}
	joined, err = n.joiner.join(ctx, all)
	if failed, ok := errors.AsType[*JoinError](err); ok && failed.Cause == nil && !permanent(err) {
		// No seed runs yet. rejoin keeps trying them.
		return 0, nil
	}
	return joined, err
}

// RetryJoin adds seeds to those of [Config.RetryJoin], which are tried in the background. It does not wait.
//
// Errors: [*AddressError], [ErrClosed], or that the node would have more than 128 seeds.
func (n *Node) RetryJoin(seeds ...string) error {
	defer n.sharing.beginJoin()()
	parsed, err := n.joiner.prepare(seeds)
	if err != nil {
		return err
	}
	return n.joiner.addSeeds(parsed)
}

// addSeeds has rejoin try the seeds from now on.
func (j *joiner) addSeeds(seeds []seed) error {
	if err := j.seeds.Add(seeds); err != nil {
		return fmt.Errorf("cluster: join: %w", err)
	}
	if len(seeds) > 0 && j.node.view.isAlone() {
		j.node.sharing.setUntried(true)
	}
	j.wakeRejoin()
	return nil
}

// allSeeds returns the seeds of rejoin, whether they are due or not.
func (j *joiner) allSeeds() []seed { return j.seeds.Due(true, time.Now(), 0) }

// prepare parses the seeds and ends Config.Hidden.
func (j *joiner) prepare(seeds []string) ([]seed, error) {
	n := j.node
	if n.stopping() {
		return nil, n.closedError("join")
	}
	parsed, err := n.settings.parseSeeds(seeds)
	if err != nil {
		return nil, fmt.Errorf("cluster: join: %w", err)
	}
	n.publisher.flush() // peers see the node together with its services
	if n.transport.Hidden.Swap(false) {
		j.wakeRejoin()
	}
	j.node.view.noteChange() // for shared states, which wait for that
	return parsed, nil
}

// permanent reports whether a failure to join lasts until a configuration changes. ErrHungUp and
// ErrRefused do not: a seed that is starting or leaving causes them.
func permanent(err error) bool {
	_, certificate := errors.AsType[*CertificateError](err)
	return certificate || errors.Is(err, ErrNeedsUpgrade) || errors.Is(err, ErrKeyMismatch) || errors.Is(err, ErrUnreachableFrom)
}

func (j *joiner) join(ctx context.Context, seeds []seed) (joined int, err error) {
	n := j.node
	var fallback []seed
	if n.view.isAlone() {
		fallback = j.fallbackSeeds(seeds)
	}
	if len(seeds)+len(fallback) == 0 {
		return 0, &JoinError{Cause: errors.New("no seeds were given")}
	}
	errs, interrupted := j.inquireAround(ctx, func() []error { return j.trySeeds(ctx, seeds, fallback) })
	j.remember()
	if slices.Contains(errs, nil) && n.conflicts.outranked() {
		// The cluster knows a newer instance of this name. The caller must learn now if that one runs.
		if err := n.conflicts.resolveAll(ctx); errors.Is(err, ErrNameTaken) {
			return 0, err
		}
	}
	if n.stopping() {
		return 0, n.closedError("join")
	}
	var failed []*SeedError
	for i, s := range seeds {
		err := errs[i]
		if err == nil && n.view.isAlone() {
			err = ErrRefused // the seed answered and is not listed
		}
		if err == nil {
			j.seeds.Answered(s, time.Now().Add(seedPause))
			joined++
			continue
		}
		// An interrupted attempt says nothing about the seed.
		if ctx.Err() == nil {
			j.seeds.Failed(s, err)
		}
		failed = append(failed, &SeedError{Seed: s.Text, Err: err})
	}
	// The remembered members count as one seed together.
	for i, err := range errs[len(seeds):] {
		switch {
		case joined > 0:
			// A seed or an earlier one of them has admitted this node.
		case (err == nil || err == errNotNeeded) && !n.view.isAlone():
			joined = 1
		case err != nil && len(seeds) == 0:
			// Where the caller has given seeds, only their errors are reported.
			failed = append(failed, &SeedError{Seed: fallback[i].Text, Err: fallbackError(err)})
		}
	}
	if joined == 0 || interrupted {
		return 0, &JoinError{Seeds: failed, Cause: context.Cause(ctx)}
	}
	n.sharing.setUntried(false)
	for _, f := range failed {
		if !errors.Is(f.Err, ErrSelf) && len(seeds) > 0 {
			n.logQueue.To.Warn("a seed did not answer", "seed", f.Seed, "err", f.Err)
		}
	}
	return joined, nil
}

// staggered runs count attempts concurrently and returns their results. A few go first, and their number doubles
// after each short delay. The rest follow the first success: the member list is then known, and not fetched again.
// Attempts end with the node, and grace after the first success.
func (j *joiner) staggered(ctx context.Context, count int, grace time.Duration, try func(context.Context, int) error) []error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(j.node.ctx, func() { cancel(ErrClosed) })()
	untilSuccess, end := context.WithCancel(ctx)
	defer end()
	var wg sync.WaitGroup
	errs := make([]error, count)
	started := firstAddresses
	for i := range errs {
		if i == started && await.Sleep(untilSuccess, j.node.settings.profile.joinGrace/4) {
			started *= 2
		}
		wg.Go(func() {
			errs[i] = try(ctx, i)
			if errs[i] == nil {
				end()
				timer := time.AfterFunc(grace, func() { cancel(errors.New("other seeds answered sooner")) })
				context.AfterFunc(ctx, func() { timer.Stop() })
			}
		})
	}
	wg.Wait()
	return errs
}

// trySeed exchanges states with the addresses of s and returns nil if one answered.
// It skips the addresses that an earlier answer listed. The others are tried, so nodes that started apart meet.
func (j *joiner) trySeed(ctx context.Context, s seed, slots chan struct{}) error {
	limit := j.node.settings.profile.dial
	grace := j.node.settings.profile.joinGrace / 4
	addrs, err := j.resolveSeed(ctx, s) // it has time limits of its own
	if err != nil {
		return err
	}
	ctx, stop := mlnet.WithinTrips(ctx, limit, exchangeTrips)
	defer stop()
	var listed atomic.Pointer[map[netip.AddrPort]bool]
	errs := j.staggered(ctx, len(addrs), grace, func(ctx context.Context, i int) error {
		if members := listed.Load(); members != nil && (*members)[addrs[i]] {
			return nil
		}
		err := j.tryAddress(ctx, addrs[i], slots)
		if err == nil {
			_, members, _ := j.census()
			listed.Store(&members)
		}
		return err
	})
	if slices.Contains(errs, nil) {
		return nil
	}
	if i := slices.IndexFunc(errs, permanent); i >= 0 {
		return errs[i]
	}
	return errs[0]
}

// tryAddress exchanges states with addr when one of the slots is free.
func (j *joiner) tryAddress(ctx context.Context, addr netip.AddrPort, slots chan struct{}) error {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	pause := await.Backoff{Min: j.node.settings.profile.rejoinMin / 4, Max: j.node.settings.profile.rejoinMax}
	for retry := 0; ; retry++ {
		err := j.joinAt(ctx, addr)
		if err != nil && j.node.isSelf(addr) { // another seed has shown meanwhile that it is the mapped address
			return ErrSelf
		}
		if !errors.Is(err, ErrHungUp) || retry == hangUpRetries || !pause.Sleep(ctx) {
			return err
		}
	}
}

// joinAt joins the cluster of the node at addr: as a leaf if this node is one or turns out to be one, else by a
// state exchange. A leaf cannot be joined, and names members instead.
func (j *joiner) joinAt(ctx context.Context, addr netip.AddrPort) error {
	n := j.node
	return j.tryWithOthers(ctx, addr, func(addr netip.AddrPort) error {
		err := j.greetAndJoin(ctx, addr, func() error { return j.joinAtMember(ctx, addr) })
		if err == ErrHungUp && n.identity != nil && !n.isLeaf() {
			// A leaf hangs up on a state exchange, but answers a check with a refusal that names members.
			if _, why := n.reachability.askWhereSeen(ctx, addr); isRefusal(why) {
				return why
			}
		}
		return err
	})
}

// tryWithOthers calls try for addr, and after a refusal for the members that this names. Its error names no further ones.
func (j *joiner) tryWithOthers(ctx context.Context, addr netip.AddrPort, try func(netip.AddrPort) error) error {
	err := try(addr)
	if !isRefusal(err) {
		return err
	}
	for _, other := range err.(*refusedError).Others {
		if seeds.CheckHost(other.Addr()) != nil || other == j.node.address() || ctx.Err() != nil {
			continue
		}
		mlnet.Prolong(ctx, attemptTime)
		err = try(other)
		if err == nil || permanent(err) {
			break
		}
	}
	if isRefusal(err) {
		// A caller that is within tryWithOthers itself must not follow them.
		err.(*refusedError).Others = nil
	}
	return err
}

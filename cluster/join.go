package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// Join makes one attempt to join the cluster of the seeds and returns how many seeds admitted this node.
// Those seeds list this node by then. For nodes that start together, see [Node.Bootstrap] and [Node.JoinWait].
//
// A seed is "host:port", "host" (port 7946), or an IPv6 address with or without brackets. A DNS name stands for up
// to 32 of its addresses. Once the node has joined, it retries any of these seeds that is not a live member.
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
		// There is nobody to ask, so this node creates the cluster or is in one already.
		n.joiner.afterJoin()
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

// SeedStatus is the result of the latest attempt to reach a seed.
type SeedStatus struct {
	Seed  string    // as given
	Tried time.Time // zero before the first attempt
	Err   error     // nil if the seed answered or is a live member; ErrSelf if it is this node

	// Dead reports that the seed needs an operator's attention, because a restarted node could not join through it.
	// A seed whose member left gracefully is not dead while another seed works.
	Dead bool
}

// Seeds returns the seeds that the node tries in the background, in the order they were added. They come from
// [Config.RetryJoin], [Node.RetryJoin], [Node.Bootstrap] and successful calls of [Node.Join].
func (n *Node) Seeds() []SeedStatus { return n.joiner.seedStatus() }

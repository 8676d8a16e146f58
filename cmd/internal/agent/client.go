package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/discover"
)

// Client is a temporary node for one call. Members do not list it, rely on it, or
// broadcast to it.
type Client struct {
	*Node
	seeds []string
}

var _ api.Mail = (*Client)(nil)

// ClientConfig says how a Client joins.
type ClientConfig struct {
	Seeds    []string
	Cluster  string
	Key      []byte
	Security *cluster.Security // nil: peers are not authenticated
	Insecure bool              // as in NodeConfig
	Profile  cluster.Profile
	Logger   *slog.Logger

	SeedCommand func(ctx context.Context, command string) ([]byte, error) // as in cluster.Config
}

// Limits on the steps around the call.
const (
	knowTime  = 500 * time.Millisecond // until the target is known, without Target.Wait
	flushTime = 2 * time.Second        // for a best-effort broadcast to be gossiped
	leaveFast = 500 * time.Millisecond // to announce the leave
)

// Dial makes a Client and joins, within ctx. Its errors are *api.Faults.
func Dial(ctx context.Context, cfg ClientConfig) (*Client, error) {
	seeds, err := cfg.discover(ctx)
	if err != nil {
		return nil, dialFault(ctx, cfg.Seeds, err)
	}
	bind, advertise, err := localAddr(ctx, seeds)
	if err != nil {
		return nil, dialFault(ctx, cfg.Seeds, err)
	}
	member := cluster.Config{
		Name:    "cli-" + strings.ToLower(rand.Text()[:10]),
		Cluster: cfg.Cluster, Bind: bind, Advertise: advertise, Profile: cfg.Profile, Key: cfg.Key, Security: cfg.Security,
		Observer: true, Logger: cfg.Logger,
	}
	if cfg.Security != nil {
		member.Name = cfg.Security.Identity.Name()
	}
	n, err := StartNode(NodeConfig{Cluster: member, Insecure: cfg.Insecure})
	if err != nil {
		return nil, startFault("cannot join for this call ("+api.NotDelivered+"): ", err)
	}
	if _, err := n.Cluster.Join(ctx, seeds...); err != nil {
		_ = n.Close()
		return nil, dialFault(ctx, cfg.Seeds, err)
	}
	return &Client{Node: n, seeds: cfg.Seeds}, nil
}

// maxDiscovered is how many addresses of one seed a Client tries.
const maxDiscovered = 8

// discover replaces the seeds that list addresses by some of those. A Client needs them to choose its own address.
func (cfg ClientConfig) discover(ctx context.Context) (seeds []string, err error) {
	for _, seed := range cfg.Seeds {
		found := []string{seed}
		if source := discover.Parse(seed); source.Kind != "" {
			found, err = discover.Finder{Resolver: resolver, Run: cfg.SeedCommand}.Find(ctx, source)
		}
		seeds = append(seeds, found[:min(len(found), maxDiscovered)]...)
	}
	if len(seeds) == 0 {
		return nil, err
	}
	return seeds, nil
}

// localAddr returns the addresses of a Client, from the first seed that has a route.
// It binds to loopback for a seed there. Otherwise it binds to all interfaces and
// advertises the source address of the route.
func localAddr(ctx context.Context, seeds []string) (bind, advertise string, err error) {
	for _, seed := range seeds {
		var ip netip.Addr
		switch ip, err = sourceAddr(ctx, seed); {
		case err != nil:
		case ip.IsLoopback():
			return net.JoinHostPort(ip.String(), "0"), "", nil
		case ip.Is4():
			return "0.0.0.0:0", ip.String(), nil
		default:
			return "[::]:0", ip.WithZone("").String(), nil
		}
	}
	return "", "", err
}

// sourceAddr asks the kernel for the route to seed. Connecting a UDP socket sends nothing.
func sourceAddr(ctx context.Context, seed string) (netip.Addr, error) {
	if _, _, err := net.SplitHostPort(seed); err != nil {
		seed = net.JoinHostPort(strings.Trim(seed, "[]"), strconv.Itoa(cluster.DefaultPort))
	}
	conn, err := (&net.Dialer{Resolver: resolver}).DialContext(ctx, "udp", seed)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err // without "dial udp"
	}
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

// Close writes the queued pushes and leaves the cluster.
func (c *Client) Close(ctx context.Context) error {
	c.examiner.Close()
	err := c.Mail.Shutdown(ctx)
	fast, cancel := context.WithTimeout(ctx, leaveFast)
	defer cancel()
	// Members also forget an observer whose leave they miss.
	_ = c.Cluster.Leave(fast)
	return errors.Join(err, c.Node.Close())
}

// Send waits briefly for the target to become known, then sends.
func (c *Client) Send(ctx context.Context, to api.Target, body []byte) error {
	c.awaitTarget(ctx, to)
	return c.Node.Send(ctx, to, body)
}

// Request waits for the target as Send does.
func (c *Client) Request(ctx context.Context, to api.Target, body []byte) ([]byte, error) {
	c.awaitTarget(ctx, to)
	return c.Node.Request(ctx, to, body)
}

// Push waits for the target as Send does.
func (c *Client) Push(ctx context.Context, to api.Target, body []byte) error {
	c.awaitTarget(ctx, to)
	return c.Node.Push(ctx, to, body)
}

// Ping waits for the target as Send does.
func (c *Client) Ping(ctx context.Context, to api.Target) (api.Pong, error) {
	c.awaitTarget(ctx, to)
	return c.Node.Ping(ctx, to)
}

// Broadcast waits until gossip has carried a best-effort one away.
func (c *Client) Broadcast(ctx context.Context, topic string, reliable bool, body []byte) (api.Receipt, error) {
	r, err := c.Node.Broadcast(ctx, topic, reliable, body)
	if err != nil || reliable {
		return r, err
	}
	ctx, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for c.Cluster.Stats().GossipQueued > 0 {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return r, nil // it was told to some by now
		}
	}
	return r, nil
}

// awaitTarget waits briefly for an unknown target, which a seed that has just
// started may still learn of. The call itself reports a target that stays unknown.
func (c *Client) awaitTarget(ctx context.Context, to api.Target) {
	if _, ok := c.Cluster.Member(to.Node); ok || to.Wait {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, knowTime)
	defer cancel()
	_ = c.Cluster.WaitForNode(ctx, to.Node)
}

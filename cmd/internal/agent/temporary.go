package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/discover"
)

// Temporary is a node that joins the cluster for one command, so that --join works without a local agent. Members do
// not list it, rely on it, or broadcast to it.
type Temporary struct {
	*Node
	seeds []string
}

var _ api.Sender = (*Temporary)(nil)

type TemporaryConfig struct {
	Seeds    []string
	Cluster  string
	Key      []byte
	Security *cluster.Security // nil disables authentication
	Insecure bool
	Profile  cluster.Profile
	Logger   *slog.Logger

	// See cluster.Config for these fields.
	Proxy        string
	NoLeafDirect bool
	SeedCommand  func(ctx context.Context, command string) ([]byte, error)
}

const (
	newTargetTimeout = 500 * time.Millisecond // for the target to appear, without SendOptions.Wait
	leaveTimeout     = 500 * time.Millisecond // for announcing that the node leaves
)

// Dial starts a temporary node and joins the cluster. Errors are *api.Fault values.
func Dial(ctx context.Context, cfg TemporaryConfig) (*Temporary, error) {
	seeds, bind, advertise, noSeed := cfg.locate(ctx)
	if noSeed != nil {
		if cfg.Security == nil {
			return nil, dialFault(ctx, cfg.Seeds, noSeed)
		}
		bind = "0.0.0.0:0" // the join can still try the members remembered with the identity
	}
	member := cluster.Config{
		Name:    "cli-" + strings.ToLower(rand.Text()[:10]),
		Cluster: cfg.Cluster, Bind: bind, Advertise: advertise, Profile: cfg.Profile, Key: cfg.Key, Security: cfg.Security,
		Observer: true, Insecure: cfg.Insecure, Proxy: cfg.Proxy, NoLeafDirect: cfg.NoLeafDirect, Logger: cfg.Logger,
	}
	if cfg.Security != nil {
		member.Name = cfg.Security.Identity.Name()
	}
	n, err := StartNode(member)
	if err != nil {
		return nil, startFault("cannot join for this call ("+api.NotDelivered+"): ", err)
	}
	if _, err := n.Cluster.Join(ctx, seeds...); err != nil {
		_ = n.Close()
		return nil, dialFault(ctx, cfg.Seeds, cmp.Or(noSeed, err))
	}
	return &Temporary{Node: n, seeds: cfg.Seeds}, nil
}

func (cfg TemporaryConfig) locate(ctx context.Context) (seeds []string, bind, advertise string, err error) {
	if seeds, err = cfg.discover(ctx); err != nil {
		return nil, "", "", err
	}
	// Skip the route lookup, because a host behind a proxy may be unable to resolve or reach the seeds.
	if cfg.Proxy != "" {
		return seeds, "0.0.0.0:0", "", nil
	}
	// Limit the time for DNS, so that the join can still try the remembered members. The join resolves the seeds again.
	if cfg.Security != nil {
		var cancel context.CancelFunc
		ctx, cancel = await.Share(ctx, 0.3)
		defer cancel()
	}
	bind, advertise, err = localAddr(ctx, seeds)
	return seeds, bind, advertise, err
}

const maxDiscovered = 8

// discover expands the discovery sources among the seeds. A temporary node needs the seeds' addresses to choose its own
// address.
func (cfg TemporaryConfig) discover(ctx context.Context) (seeds []string, err error) {
	for _, seed := range cfg.Seeds {
		found := []string{seed}
		if source := discover.Parse(seed); source.Kind != "" {
			found, err = discover.Finder{Run: cfg.SeedCommand}.Find(ctx, source)
		}
		seeds = append(seeds, found[:min(len(found), maxDiscovered)]...)
	}
	if len(seeds) == 0 {
		return nil, err
	}
	return seeds, nil
}

// localAddr chooses a temporary node's addresses from the first seed that has a route.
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
	conn, err := new(net.Dialer).DialContext(ctx, "udp", seed)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err // drop the "dial udp" prefix
	}
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

func (c *Temporary) Close(ctx context.Context) error {
	c.examiner.Close()
	err := c.Mail.Shutdown(ctx)
	fast, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	// A failed Leave is harmless, because members forget an observer anyway.
	_ = c.Cluster.Leave(fast)
	return errors.Join(err, c.Node.Close())
}

// Deliver is like Node.Deliver, for a node that has just joined and will close after the call. It waits briefly for
// an unknown receiver to appear, and flushes an unacknowledged broadcast or publish.
func (c *Temporary) Deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	if d.Keep {
		return api.Result{}, api.NewFault(api.CodeUsage, api.NotDelivered, "--keep requires a local agent, because the temporary node of --join exits with this command", nil)
	}
	if d.Node != "" {
		c.awaitNewTarget(ctx, d.SendOptions)
	}
	dropped := friend.Of(c.parts.Topics).DroppedForLive()
	r, err := c.Node.Deliver(ctx, d)
	switch {
	case err != nil:
	case d.IsGossip():
		err = c.awaitCarrier(ctx, d.Topic)
	case d.Kind == api.KindPublish && !d.Acked:
		err = c.flushPublished(ctx, d.Topic, dropped)
	}
	return r, err
}

// awaitCarrier waits until a member has taken over a best-effort broadcast.
func (c *Temporary) awaitCarrier(ctx context.Context, topic string) error {
	if friend.Of(c.Cast).AwaitCarrier(ctx) {
		return nil
	}
	return api.Explain(api.CodeNoReply, api.Unknown, fmt.Sprintf("no member has acknowledged the broadcast to %q (%s)", topic, api.Unknown),
		api.Advise("%s checks the members", api.Command("doctor")), nil)
}

// flushPublished waits until a published message has been sent. dropped is the count of dropped messages from before
// the publish.
func (c *Temporary) flushPublished(ctx context.Context, topic string, dropped uint64) error {
	err := c.parts.Topics.Flush(ctx)
	if err == nil && friend.Of(c.parts.Topics).DroppedForLive() == dropped {
		return nil
	}
	return api.Explain(api.CodePartial, api.Unknown, fmt.Sprintf("publish to %q may not have reached all subscribers (%s)", topic, api.Unknown),
		api.Advise("use %s to list them", api.OptionAcked), err)
}

// Members is like Node.Members, but also lists the members that were down before this node joined.
func (c *Temporary) Members(ctx context.Context) ([]api.Member, error) {
	c.awaitTarget(ctx, "*")
	members, err := c.Node.Members(ctx)
	if notJoined := friend.Of(c.Cluster).CheckJoined(); notJoined != nil && len(members) == 1 {
		return nil, notJoinedFault(notJoined)
	}
	return members, err
}

func (c *Temporary) Ping(ctx context.Context, to api.SendOptions) (api.Pong, error) {
	c.awaitNewTarget(ctx, to)
	return c.Node.Ping(ctx, to)
}

// awaitNewTarget waits briefly for a target that is unknown or down, because a seed that has just started may not
// know it yet. If the target does not appear, the subsequent call reports that.
func (c *Temporary) awaitNewTarget(ctx context.Context, to api.SendOptions) {
	c.awaitTarget(ctx, to.Node)
	if m, _ := c.Cluster.Member(to.Node); m.Status == cluster.Alive || to.Wait {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, newTargetTimeout)
	defer cancel()
	_ = c.Cluster.WaitForNode(ctx, to.Node)
}

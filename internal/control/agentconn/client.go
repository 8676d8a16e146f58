package agentconn

import (
	"context"
	"iter"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
)

const grace = time.Second

// Client makes the calls of api.Agent through an agent's control socket. Listeners need a [Receiver]. It is safe for
// concurrent use.
type Client struct {
	Link *Link

	// Grace is how long a call waits beyond its deadline for the agent to report the outcome. It must not change
	// after the first call.
	Grace time.Duration

	// Reserve is subtracted from the timeout that a call passes to the agent, so that the agent's report arrives in
	// time if Grace is short. At most a twentieth of the timeout is subtracted. Reserve must not change after the first
	// call.
	Reserve time.Duration

	path     func() string
	language string // the client library's language; empty for a command
	dial     func(context.Context) (net.Conn, error)
	http     *http.Client

	isSupported atomic.Bool // the agent has announced minVersion or later
}

// New returns a client for the agent whose socket is at path. The client connects on the first call. It follows the
// socket if the agent moves it because the user's logout removed $XDG_RUNTIME_DIR.
func New(path string) *Client {
	c := &Client{path: func() string { return path }, dial: socket.Dialer(path), Grace: grace}
	c.Link = c.newLink()
	c.http = &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := c.dial(ctx)
			if err != nil {
				return nil, err
			}
			return &clientConn{Conn: conn, closed: make(chan struct{})}, nil
		},
		DisableCompression:  true,
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     30 * time.Second,
	}}
	return c
}

func (c *Client) Path() string { return c.path() }

// Close closes the Link and the idle HTTP connections.
func (c *Client) Close() {
	c.Link.Close()
	c.http.CloseIdleConnections()
}

func (c *Client) isLibrary() bool { return c.language != "" }

// WaitGone waits until the agent has released its socket, so that another agent can use it. It returns a *Fault if
// ctx is done first.
func (c *Client) WaitGone(ctx context.Context) error {
	c.http.CloseIdleConnections() // the agent's shutdown waits for idle connections to close
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		if socket.Released(c.path()) {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return api.NewFault(api.CodeTimeout, "", "the agent has left the cluster, but is still shutting down; its socket "+c.path()+" is not free yet", ctx.Err())
		}
	}
}

func (c *Client) Info(ctx context.Context) (info api.Info, err error) {
	err = c.Call(ctx, "", http.MethodGet, api.PathInfo, nil, nil, &info)
	return info, err
}

func (c *Client) Members(ctx context.Context) (members []api.Member, err error) {
	err = c.Call(ctx, "", http.MethodGet, api.PathMembers, nil, nil, &members)
	return members, err
}

func (c *Client) Join(ctx context.Context, seeds []string) (int, error) {
	return PostJSON[int](ctx, c, api.PathJoin, seeds)
}

func (c *Client) Forget(ctx context.Context, names []string) ([]string, error) {
	return PostJSON[[]string](ctx, c, api.PathForget, names)
}

func (c *Client) Reload(ctx context.Context, opts api.ReloadOptions) (api.Reload, error) {
	return PostJSON[api.Reload](ctx, c, api.PathReload, opts)
}

func (c *Client) Leave(ctx context.Context) error {
	_, err := c.LeaveWithBacklog(ctx)
	return err
}

func (c *Client) LeaveWithBacklog(ctx context.Context) (remains api.OutboxContents, err error) {
	err = c.Call(ctx, "", http.MethodPost, api.PathLeave, nil, nil, &remains)
	return remains, err
}

func (c *Client) Tags(ctx context.Context, change api.TagChange) (map[string]string, error) {
	return PostJSON[map[string]string](ctx, c, api.PathTags, change)
}

func (c *Client) Keys(ctx context.Context, change api.KeyChange) (api.KeyReport, error) {
	return PostJSON[api.KeyReport](ctx, c, api.PathKeys, change)
}

func (c *Client) Revocations(ctx context.Context, p api.Publication) (api.PublicationReport, error) {
	return PostJSON[api.PublicationReport](ctx, c, api.PathRevocations, p)
}

func (c *Client) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	return StreamOf[api.Event](ctx, c, http.MethodGet, api.PathEvents, nil)
}

// OpenEvents is like Events, but returns an error if the subscription cannot be started. The caller must cancel ctx.
func (c *Client) OpenEvents(ctx context.Context) (iter.Seq2[api.Event, error], error) {
	return openStream[api.Event](ctx, c, http.MethodGet, api.PathEvents, nil)
}

func (c *Client) Providers(ctx context.Context, service string) iter.Seq2[api.Providers, error] {
	return StreamOf[api.Providers](ctx, c, http.MethodGet, api.PathProviders, url.Values{api.ParamService: {service}})
}

func (c *Client) Lookup(ctx context.Context, node, service string) (at api.Provider, err error) {
	err = c.Call(ctx, "", http.MethodGet, api.PathLookup, url.Values{api.ParamNode: {node}, api.ParamService: {service}}, nil, &at)
	return at, err
}

func (c *Client) Offer(ctx context.Context, o api.Offer) iter.Seq2[api.Provider, error] {
	q := url.Values{api.ParamSession: {o.Session}, api.ParamService: {o.Service}, api.ParamEndpoint: {o.Endpoint}}
	if o.Shared {
		q.Set(api.ParamShared, "true")
	}
	return StreamOf[api.Provider](ctx, c, http.MethodPost, api.PathOffer, q)
}

func (c *Client) Groups(ctx context.Context, group string) ([]api.GroupMember, error) {
	return PostJSON[[]api.GroupMember](ctx, c, api.PathGroups, group)
}

func (c *Client) Recipients(ctx context.Context, to api.SendOptions) (r api.Recipients, err error) {
	err = c.Call(ctx, api.NotDelivered, http.MethodGet, api.PathRecipients, to.Query(), nil, &r)
	return r, err
}

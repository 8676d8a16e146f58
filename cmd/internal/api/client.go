package api

import (
	"context"
	"iter"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// grace is how long a Client waits beyond a call's deadline for the agent to report the outcome.
const grace = time.Second

// Client is an Agent at the other end of a socket. Its methods may be called
// concurrently.
type Client struct {
	path  string
	http  *http.Client
	grace time.Duration
}

// NewClient returns a client of the agent whose socket is at path. It connects with the
// first call, and follows a socket that has moved after a logout.
func NewClient(path string) *Client {
	dial := Dialer(path)
	return &Client{path: path, grace: grace, http: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := dial(ctx)
			if err != nil {
				return nil, err
			}
			return &clientConn{Conn: conn, closed: make(chan struct{})}, nil
		},
		ExpectContinueTimeout: math.MaxInt64, // see heldBody; the call's context ends the wait
		DisableCompression:    true,
		MaxIdleConnsPerHost:   64,
		IdleConnTimeout:       30 * time.Second,
	}}}
}

var _ Agent = (*Client)(nil)

// Path is the socket's path.
func (c *Client) Path() string { return c.path }

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// WaitGone waits until the agent has released its socket, so that another agent can use it.
// It returns a *Fault if ctx ends first.
func (c *Client) WaitGone(ctx context.Context) error {
	c.Close() // the agent waits for idle connections
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		if Released(c.path) {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return NewFault(CodeTimeout, "", "the agent has left the cluster, but is still stopping; its socket "+c.path+" is not free yet", ctx.Err())
		}
	}
}

// Info describes the agent.
func (c *Client) Info(ctx context.Context) (info Info, err error) {
	err = c.call(ctx, "", http.MethodGet, PathInfo, nil, nil, &info)
	return info, err
}

// Members lists the nodes.
func (c *Client) Members(ctx context.Context) (members []Member, err error) {
	err = c.call(ctx, "", http.MethodGet, PathMembers, nil, nil, &members)
	return members, err
}

// Join makes the agent contact seeds; it returns how many answered.
func (c *Client) Join(ctx context.Context, seeds []string) (int, error) {
	return postJSON[int](ctx, c, PathJoin, seeds)
}

// Forget removes members that left or failed from the agent's list and returns their names.
func (c *Client) Forget(ctx context.Context, names []string) ([]string, error) {
	return postJSON[[]string](ctx, c, PathForget, names)
}

// Leave makes the agent leave the cluster and end.
func (c *Client) Leave(ctx context.Context) error {
	return c.call(ctx, "", http.MethodPost, PathLeave, nil, nil, nil)
}

// Tags changes the tags of the agent's node and returns all of them.
func (c *Client) Tags(ctx context.Context, change TagChange) (map[string]string, error) {
	return postJSON[map[string]string](ctx, c, PathTags, change)
}

// Keys changes the gossip keys of all nodes.
func (c *Client) Keys(ctx context.Context, change KeyChange) (KeyReport, error) {
	return postJSON[KeyReport](ctx, c, PathKeys, change)
}

// Send returns nil when the other node has handled the message.
func (c *Client) Send(ctx context.Context, to Target, body []byte) error {
	return c.call(ctx, Unknown, http.MethodPost, PathSend, targetQuery(to), body, withMember{nil, to.Member})
}

// Request returns the other node's reply.
func (c *Client) Request(ctx context.Context, to Target, body []byte) (reply []byte, err error) {
	err = c.call(ctx, Unknown, http.MethodPost, PathRequest, targetQuery(to), body, withMember{&reply, to.Member})
	return reply, err
}

// Push returns nil when the message is queued at the agent.
func (c *Client) Push(ctx context.Context, to Target, body []byte) error {
	return c.call(ctx, Unknown, http.MethodPost, PathPush, targetQuery(to), body, nil)
}

// Ping returns the time of a round trip from the agent to the other node.
func (c *Client) Ping(ctx context.Context, to Target) (pong Pong, err error) {
	err = c.call(ctx, "", http.MethodPost, PathPing, targetQuery(to), nil, withMember{&pong, to.Member})
	return pong, err
}

// Broadcast sends to all nodes.
func (c *Client) Broadcast(ctx context.Context, topic string, reliable bool, body []byte) (r Receipt, err error) {
	q := url.Values{ParamTopic: {topic}, ParamReliable: {strconv.FormatBool(reliable)}}
	err = c.call(ctx, Unknown, http.MethodPost, PathBroadcast, q, body, &r)
	return r, err
}

// Events yields the changes of the cluster until ctx ends.
func (c *Client) Events(ctx context.Context) iter.Seq2[Event, error] {
	return streamOf[Event](ctx, c, http.MethodGet, PathEvents, nil)
}

// Listen attaches a listener and yields its records until ctx ends.
func (c *Client) Listen(ctx context.Context, opts ListenOptions) iter.Seq2[Record, error] {
	path := PathListen
	if opts.Watch {
		path = PathWatch // an older agent must reject the call, not count the copies as handled
	} else if len(opts.Groups) > 0 || slices.ContainsFunc(opts.Topics, isLaterPattern) {
		path = PathEnter // nor ignore the groups, nor take a star literally
	}
	return c.records(ctx, path, opts)
}

func (c *Client) records(ctx context.Context, path string, opts ListenOptions) iter.Seq2[Record, error] {
	return streamOf[Record](ctx, c, http.MethodGet, path, url.Values{
		ParamTopic:  opts.Topics,
		ParamGroup:  opts.Groups,
		ParamAnswer: {strconv.FormatBool(opts.Answer)},
		ParamWatch:  {strconv.FormatBool(opts.Watch)},
		ParamSlots:  {strconv.Itoa(opts.Slots)},
		ParamLimit:  {strconv.Itoa(opts.Limit)},
	})
}

// Answer acknowledges or fails message seq of a listener.
func (c *Client) Answer(ctx context.Context, session string, seq uint64, a Answer) error {
	q, body := url.Values{}, a.Reply
	if a.Err != "" {
		q.Set(ParamError, "true")
		body = []byte(a.Err)
	}
	if a.Declined {
		q.Set(ParamDeclined, "true")
	}
	if a.NotStarted {
		q.Set(ParamNotStarted, "true")
	}
	path := PathListen + "/" + url.PathEscape(session) + "/" + strconv.FormatUint(seq, 10)
	return c.call(ctx, "", http.MethodPost, path, q, body, nil)
}

// Providers yields the nodes that offer service, until ctx ends.
func (c *Client) Providers(ctx context.Context, service string) iter.Seq2[Providers, error] {
	return streamOf[Providers](ctx, c, http.MethodGet, PathProviders, url.Values{ParamService: {service}})
}

// Lookup says where node offers service.
func (c *Client) Lookup(ctx context.Context, node, service string) (at Provider, err error) {
	err = c.call(ctx, "", http.MethodGet, PathLookup, url.Values{ParamNode: {node}, ParamService: {service}}, nil, &at)
	return at, err
}

// Offer makes the agent's node offer o until ctx ends.
func (c *Client) Offer(ctx context.Context, o Offer) iter.Seq2[Provider, error] {
	return streamOf[Provider](ctx, c, http.MethodPost, PathOffer, url.Values{
		ParamSession: {o.Session}, ParamService: {o.Service}, ParamEndpoint: {o.Endpoint},
	})
}

func targetQuery(t Target) url.Values {
	q := url.Values{ParamNode: {t.Node}, ParamTopic: {t.Topic}, ParamWait: {strconv.FormatBool(t.Wait)}}
	if t.TTL != 0 {
		q.Set(ParamTTL, t.TTL.String())
	}
	if t.Force {
		q.Set(ParamForce, "true")
	}
	if t.Idempotent {
		q.Set(ParamIdempotent, "true")
	}
	if t.Owner != "" {
		q.Set(ParamOwner, t.Owner)
	}
	if t.Key != "" {
		q.Set(ParamKey, t.Key)
	}
	return q
}

// Groups lists the members of one group, or of all if group is empty.
func (c *Client) Groups(ctx context.Context, group string) ([]GroupMember, error) {
	return postJSON[[]GroupMember](ctx, c, PathGroups, group)
}

// Publish sends to the subscribers of topic.
func (c *Client) Publish(ctx context.Context, topic string, o PublishOptions, body []byte) (p Published, err error) {
	q := url.Values{ParamTopic: {topic}, ParamAcked: {strconv.FormatBool(o.Acked)}, ParamKeep: {strconv.FormatBool(o.Keep)},
		ParamRequire: {strconv.FormatBool(o.Require)}}
	err = c.call(ctx, Unknown, http.MethodPost, PathPublish, q, body, &p)
	return p, err
}

// Subscribe yields the records of a subscription until ctx ends.
func (c *Client) Subscribe(ctx context.Context, opts ListenOptions) iter.Seq2[Record, error] {
	return c.records(ctx, PathSubscribe, opts)
}

// BroadcastTo sends to all members of a group.
func (c *Client) BroadcastTo(ctx context.Context, group, topic string, body []byte) (r Receipt, err error) {
	err = c.call(ctx, Unknown, http.MethodPost, PathBroadcastTo, url.Values{ParamTo: {group}, ParamTopic: {topic}}, body, &r)
	return r, err
}

// Recipients lists the members of the group to.Node.
func (c *Client) Recipients(ctx context.Context, to Target) (r Recipients, err error) {
	err = c.call(ctx, NotDelivered, http.MethodGet, PathRecipients, targetQuery(to), nil, &r)
	return r, err
}

// isLaterPattern reports whether p is beyond the agents of the first release, which know only "*" and a final ".*".
func isLaterPattern(p string) bool {
	return p != "*" && strings.Contains(strings.TrimSuffix(p, ".*"), "*")
}

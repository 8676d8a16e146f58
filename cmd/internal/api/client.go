package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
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
	spare := sparePath(path)
	return &Client{path: path, grace: grace, http: &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			var d net.Dialer
			conn, err := d.DialContext(ctx, "unix", path)
			if err != nil && spare != "" && missing(filepath.Dir(path)) && checkDir(filepath.Dir(spare), userID()) == nil {
				conn, err = d.DialContext(ctx, "unix", spare)
			}
			if err != nil {
				return nil, err
			}
			return &clientConn{Conn: conn, closed: make(chan struct{})}, nil
		},
		ExpectContinueTimeout: math.MaxInt64, // see offeredBody; the call's context ends the wait
		DisableCompression:    true,
		MaxIdleConnsPerHost:   64,
		IdleConnTimeout:       30 * time.Second,
	}}}
}

var _ Agent = (*Client)(nil)

// clientConn lets an agent respond before it has read the whole request. The HTTP client
// drops the response as soon as a Write fails, so a failed Write waits for Close.
type clientConn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (c *clientConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil {
		<-c.closed
	}
	return n, err
}

func (c *clientConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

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
		if missing(c.path) && missing(lockPath(c.path)) {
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
	err = c.call(ctx, "", http.MethodGet, pathInfo, nil, nil, &info)
	return info, err
}

// Members lists the nodes.
func (c *Client) Members(ctx context.Context) (members []Member, err error) {
	err = c.call(ctx, "", http.MethodGet, pathMembers, nil, nil, &members)
	return members, err
}

// Join makes the agent contact seeds; it returns how many answered.
func (c *Client) Join(ctx context.Context, seeds []string) (int, error) {
	return postJSON[int](ctx, c, pathJoin, seeds)
}

// Forget removes members that left or failed from the agent's list and returns their names.
func (c *Client) Forget(ctx context.Context, names []string) ([]string, error) {
	return postJSON[[]string](ctx, c, pathForget, names)
}

// Leave makes the agent leave the cluster and end.
func (c *Client) Leave(ctx context.Context) error {
	return c.call(ctx, "", http.MethodPost, pathLeave, nil, nil, nil)
}

// Tags changes the tags of the agent's node and returns all of them.
func (c *Client) Tags(ctx context.Context, change TagChange) (map[string]string, error) {
	return postJSON[map[string]string](ctx, c, pathTags, change)
}

// Keys changes the gossip keys of all nodes.
func (c *Client) Keys(ctx context.Context, change KeyChange) (KeyReport, error) {
	return postJSON[KeyReport](ctx, c, pathKeys, change)
}

// Send returns nil when the other node has handled the message.
func (c *Client) Send(ctx context.Context, to Target, body []byte) error {
	return c.call(ctx, Unknown, http.MethodPost, pathSend, to.query(), body, withMember{nil, to.Member})
}

// Request returns the other node's reply.
func (c *Client) Request(ctx context.Context, to Target, body []byte) (reply []byte, err error) {
	err = c.call(ctx, Unknown, http.MethodPost, pathRequest, to.query(), body, withMember{&reply, to.Member})
	return reply, err
}

// Push returns nil when the message is queued at the agent.
func (c *Client) Push(ctx context.Context, to Target, body []byte) error {
	return c.call(ctx, Unknown, http.MethodPost, pathPush, to.query(), body, nil)
}

// Ping returns the time of a round trip from the agent to the other node.
func (c *Client) Ping(ctx context.Context, to Target) (pong Pong, err error) {
	err = c.call(ctx, "", http.MethodPost, pathPing, to.query(), nil, withMember{&pong, to.Member})
	return pong, err
}

// Broadcast sends to all nodes.
func (c *Client) Broadcast(ctx context.Context, topic string, reliable bool, body []byte) (r Receipt, err error) {
	q := url.Values{paramTopic: {topic}, paramReliable: {strconv.FormatBool(reliable)}}
	err = c.call(ctx, Unknown, http.MethodPost, pathBroadcast, q, body, &r)
	return r, err
}

// Events yields the changes of the cluster until ctx ends.
func (c *Client) Events(ctx context.Context) iter.Seq2[Event, error] {
	return streamOf[Event](ctx, c, http.MethodGet, pathEvents, nil)
}

// Listen attaches a listener and yields its records until ctx ends.
func (c *Client) Listen(ctx context.Context, opts ListenOptions) iter.Seq2[Record, error] {
	path := pathListen
	if opts.Watch {
		path = pathWatch // an older agent must reject the call, not count the copies as handled
	} else if len(opts.Groups) > 0 || slices.ContainsFunc(opts.Topics, isLaterPattern) {
		path = pathEnter // nor ignore the groups, nor take a star literally
	}
	return c.records(ctx, path, opts)
}

func (c *Client) records(ctx context.Context, path string, opts ListenOptions) iter.Seq2[Record, error] {
	return streamOf[Record](ctx, c, http.MethodGet, path, url.Values{
		paramTopic:  opts.Topics,
		paramGroup:  opts.Groups,
		paramAnswer: {strconv.FormatBool(opts.Answer)},
		paramWatch:  {strconv.FormatBool(opts.Watch)},
		paramSlots:  {strconv.Itoa(opts.Slots)},
		paramLimit:  {strconv.Itoa(opts.Limit)},
	})
}

// Answer acknowledges or fails message seq of a listener.
func (c *Client) Answer(ctx context.Context, session string, seq uint64, a Answer) error {
	q, body := url.Values{}, a.Reply
	if a.Err != "" {
		q.Set(paramError, "true")
		body = []byte(a.Err)
	}
	if a.Declined {
		q.Set(paramDeclined, "true")
	}
	if a.NotStarted {
		q.Set(paramNotStarted, "true")
	}
	path := pathListen + "/" + url.PathEscape(session) + "/" + strconv.FormatUint(seq, 10)
	return c.call(ctx, "", http.MethodPost, path, q, body, nil)
}

// Providers yields the nodes that offer service, until ctx ends.
func (c *Client) Providers(ctx context.Context, service string) iter.Seq2[Providers, error] {
	return streamOf[Providers](ctx, c, http.MethodGet, pathProviders, url.Values{paramService: {service}})
}

// Lookup says where node offers service.
func (c *Client) Lookup(ctx context.Context, node, service string) (at Provider, err error) {
	err = c.call(ctx, "", http.MethodGet, pathLookup, url.Values{paramNode: {node}, paramService: {service}}, nil, &at)
	return at, err
}

// Offer makes the agent's node offer o until ctx ends.
func (c *Client) Offer(ctx context.Context, o Offer) iter.Seq2[Provider, error] {
	return streamOf[Provider](ctx, c, http.MethodPost, pathOffer, url.Values{
		paramSession: {o.Session}, paramService: {o.Service}, paramEndpoint: {o.Endpoint},
	})
}

func (t Target) query() url.Values {
	q := url.Values{paramNode: {t.Node}, paramTopic: {t.Topic}, paramWait: {strconv.FormatBool(t.Wait)}}
	if t.TTL != 0 {
		q.Set(paramTTL, t.TTL.String())
	}
	if t.Force {
		q.Set(paramForce, "true")
	}
	if t.Idempotent {
		q.Set(paramIdempotent, "true")
	}
	if t.Owner != "" {
		q.Set(paramOwner, t.Owner)
	}
	if t.Key != "" {
		q.Set(paramKey, t.Key)
	}
	return q
}

// postJSON makes a call whose request and response are JSON.
func postJSON[Out any](ctx context.Context, c *Client, path string, in any) (out Out, err error) {
	body, err := json.Marshal(in)
	if err == nil {
		err = c.call(ctx, "", http.MethodPost, path, nil, body, &out)
	}
	return out, err
}

// withMember wraps the out of a call that also reports the member of a group.
type withMember struct {
	out    any
	member *string // may be nil
}

// call makes one call. out is nil, a *[]byte for the raw response, or a target for JSON.
// outcome is the message's outcome if the agent does not respond.
func (c *Client) call(ctx context.Context, outcome, method, path string, q url.Values, body []byte, out any) error {
	ctx, cancel, q := c.stretch(ctx, q)
	defer cancel()
	if q != nil {
		q[paramHeader] = headerLines(codec.HeadersFrom(ctx))
	}
	req, err := newRequest(ctx, method, path, q, body)
	if err != nil {
		return c.unreachable(ctx, err, notDeliveredIf(outcome))
	}
	var message *offeredBody
	if outcome == Unknown {
		message = offerBody(req, body)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		if message != nil && message.withdraw() {
			outcome = NotDelivered
		}
		return c.unreachable(ctx, err, outcome)
	}
	defer resp.Body.Close()
	if w, ok := out.(withMember); ok {
		if out = w.out; w.member != nil {
			*w.member = resp.Header.Get(headerNode)
		}
	}
	if resp.StatusCode != http.StatusOK {
		return c.fault(resp, outcome)
	}
	switch out := out.(type) {
	case nil:
		_, err = io.Copy(io.Discard, resp.Body)
	case *[]byte:
		*out, err = io.ReadAll(resp.Body)
	default:
		err = json.NewDecoder(resp.Body).Decode(out)
	}
	if err != nil {
		return c.unreachable(ctx, err, outcome)
	}
	return nil
}

// stretch tells the agent the time that ctx leaves it, and gives the call grace
// beyond that. A ctx that is cancelled ends the call at once.
func (c *Client) stretch(ctx context.Context, q url.Values) (context.Context, context.CancelFunc, url.Values) {
	deadline, ok := ctx.Deadline()
	if !ok {
		ctx, cancel := context.WithCancel(ctx)
		return ctx, cancel, q
	}
	if q == nil {
		q = url.Values{}
	}
	q.Set(paramTimeout, max(time.Until(deadline), 0).String())
	longer, cancel := context.WithDeadline(context.WithoutCancel(ctx), deadline.Add(c.grace))
	stop := context.AfterFunc(ctx, func() {
		if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
			cancel()
		}
	})
	return longer, func() { stop(); cancel() }, q
}

func newRequest(ctx context.Context, method, path string, q url.Values, body []byte) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://parley"+path+"?"+q.Encode(), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", typeRaw)
	return req, nil
}

func (c *Client) do(ctx context.Context, method, path string, q url.Values, body []byte) (*http.Response, error) {
	req, err := newRequest(ctx, method, path, q, body)
	if err != nil {
		return nil, err
	}
	return c.http.Do(req)
}

// unreachable says why there was no answer.
func (c *Client) unreachable(ctx context.Context, err error, outcome string) *Fault {
	var op *net.OpError
	switch {
	case errors.As(err, &op) && op.Op == "dial":
		return NewFault(CodeUnreachable, notDeliveredIf(outcome), fmt.Sprintf(
			"no agent answers at %s%s: %v; start one with \"parley agent\", or name another with --socket or --agent",
			c.path, inParens(notDeliveredIf(outcome)), op.Err), err)
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return NewFault(CodeUnreachable, outcome, fmt.Sprintf(
			"the agent at %s does not answer%s: it may be stopped or overloaded; its log tells more",
			c.path, inParens(outcome)), err)
	case ctx.Err() != nil:
		return NewFault(CodeCanceled, outcome, "interrupted"+inParens(outcome), ctx.Err())
	}
	return NewFault(CodeUnreachable, outcome, fmt.Sprintf(
		"the agent at %s went away before it answered%s; \"parley agent\" starts it again", c.path, inParens(outcome)), err)
}

func notDeliveredIf(outcome string) string {
	if outcome == "" {
		return ""
	}
	return NotDelivered
}

func inParens(s string) string {
	if s == "" {
		return ""
	}
	return " (" + s + ")"
}

// fault reads the error of an answer.
func (c *Client) fault(resp *http.Response, outcome string) *Fault {
	f := &Fault{}
	err := json.NewDecoder(io.LimitReader(resp.Body, maxJSON)).Decode(f)
	if err != nil || f.Message == "" {
		return NewFault(CodeInternal, outcome, fmt.Sprintf(
			"the program at %s answered %s and does not seem to be a parley agent; check --socket", c.path, resp.Status), err)
	}
	// An agent of another version may know codes that this program does not.
	if row, ok := table[f.Code]; ok {
		f.Exit = row.exit
	} else if f.Exit < 1 || f.Exit > 125 {
		f.Exit = 1
	}
	return f
}

// streamOf begins a stream and yields its objects.
func streamOf[T any](ctx context.Context, c *Client, method, path string, q url.Values) iter.Seq2[T, error] {
	resp, err := c.do(ctx, method, path, q, nil)
	return func(yield func(T, error) bool) {
		var zero T
		if err != nil {
			if ctx.Err() == nil {
				yield(zero, c.unreachable(ctx, err, ""))
			}
			return
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			yield(zero, c.fault(resp, ""))
			return
		}
		for dec := json.NewDecoder(resp.Body); ; {
			v, err := decode[T](dec)
			var f *Fault
			switch {
			case ctx.Err() != nil:
				return
			case errors.As(err, &f):
				yield(zero, f)
				return
			case err != nil:
				yield(zero, NewFault(CodeUnreachable, "", fmt.Sprintf(
					"the agent at %s ended; \"parley agent\" starts it again", c.path), err))
				return
			}
			if !yield(v, nil) {
				return
			}
		}
	}
}

// decode reads the next line of a stream. A streamEnd is returned as its *Fault.
func decode[T any](dec *json.Decoder) (v T, err error) {
	var raw json.RawMessage
	if err := dec.Decode(&raw); err != nil {
		return v, err
	}
	if bytes.HasPrefix(raw, []byte(`{"fault":`)) {
		var end streamEnd
		if err := json.Unmarshal(raw, &end); err == nil && end.Fault != nil {
			return v, end.Fault
		}
	}
	if err := json.Unmarshal(raw, &v); err != nil {
		return v, NewFault(CodeInternal, "", fmt.Sprintf("the agent's response cannot be read: %v; \"parley info\" shows its version", err), err)
	}
	return v, nil
}

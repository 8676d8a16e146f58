package api

import (
	"context"
	"net/url"
	"strings"
)

// Paths at the control socket.
const (
	pathInfo      = "/v1/info"
	pathMembers   = "/v1/members"
	pathForget    = "/v1/forget"
	pathJoin      = "/v1/join"
	pathLeave     = "/v1/leave"
	pathTags      = "/v1/tags"
	pathKeys      = "/v1/keys"
	pathSend      = "/v1/send"
	pathRequest   = "/v1/request"
	pathPush      = "/v1/push"
	pathPing      = "/v1/ping"
	pathBroadcast = "/v1/broadcast"
	pathEvents    = "/v1/events"
	pathListen    = "/v1/listen"
	pathWatch     = "/v1/watch"
	pathEnter     = "/v1/enter"
	pathProviders = "/v1/providers"
	pathLookup    = "/v1/lookup"
	pathOffer     = "/v1/offer"
	pathPipe      = "/v1/pipe"
	pathOutbox    = "/v1/outbox"
)

// route is one call of the API. A segment "{name}" of a path is the parameter name.
type route struct {
	method  string
	local   string   // path at the control socket; empty: not served there
	public  string   // path at the gateway; empty: not served there
	query   []string // parameters that the gateway accepts
	message bool     // the body is a message, so faults report its outcome
	joined  bool     // it needs the member list, so it waits for an agent that is joining
	stream  bool     // runs without a timeout; the gateway accepts a ticket for it

	// handle returns the response: a []byte as it is, nil if it has written the
	// response itself, and any other value as JSON.
	handle func(*call, context.Context) (any, error)
}

var mailQuery = []string{paramTopic, paramTimeout, paramWait, paramOwner, paramIdempotent, paramHeader}

var streamQuery = []string{paramTicket, paramLastEventID}

// routes is the whole API. A public path exposes a call to every holder of the token,
// on any machine: it must also be listed in TestPublicRoutes and in openapi.json.
var routes = []route{
	// Both doors.
	{method: "POST", local: pathSend, public: "/v1/nodes/{node}/send", query: mailQuery, message: true, joined: true, handle: (*call).send},
	{method: "POST", local: pathRequest, public: "/v1/nodes/{node}/request", query: mailQuery, message: true, joined: true, handle: (*call).request},
	{method: "POST", local: pathBroadcast, public: pathBroadcast, message: true, joined: true, handle: (*call).broadcast,
		query: []string{paramTopic, paramTimeout, paramReliable, paramAlive, paramTo, paramHeader}},
	{method: "POST", local: pathPublish, public: pathTopic, message: true, joined: true, handle: (*call).publish,
		query: []string{paramTimeout, paramAcked, paramKeep, paramRequire, paramHeader}},
	{method: "GET", local: pathMembers, public: pathMembers, handle: (*call).members},
	{method: "GET", local: pathEvents, public: pathEvents, query: streamQuery, stream: true, handle: (*call).events},

	// The gateway only.
	{method: "GET", public: "/v1/messages", query: []string{paramTopic, paramWatch, paramTicket, paramLastEventID}, stream: true, handle: (*call).messages},
	{method: "GET", public: pathTopic, query: streamQuery, stream: true, joined: true, handle: (*call).follow},
	{method: "GET", public: "/v1/ws", query: []string{paramTicket}, stream: true, handle: (*call).websocket},
	{method: "POST", public: "/v1/tickets", handle: (*call).ticket},
	{method: "GET", public: "/v1/openapi.json", handle: (*call).openapi},

	// The control socket only.
	{method: "GET", local: pathInfo, handle: (*call).info},
	{method: "POST", local: pathJoin, handle: withJSON(Agent.Join)},
	{method: "POST", local: pathForget, handle: withJSON(Agent.Forget)},
	{method: "POST", local: pathGroups, joined: true, handle: withJSON(Agent.Groups)},
	{method: "POST", local: pathTags, handle: withJSON(Agent.Tags)},
	{method: "POST", local: pathKeys, joined: true, handle: withJSON(Agent.Keys)},
	{method: "POST", local: pathLeave, handle: (*call).leave},
	{method: "POST", local: pathPush, message: true, joined: true, handle: (*call).push},
	{method: "POST", local: pathBroadcastTo, message: true, joined: true, handle: (*call).broadcast},
	{method: "GET", local: pathRecipients, joined: true, handle: (*call).recipients},
	{method: "POST", local: pathPing, joined: true, handle: (*call).ping},
	{method: "POST", local: pathExamine, handle: withJSON(Agent.Examine)},
	{method: "POST", local: pathRoundTrip, joined: true, handle: withJSON(Agent.RoundTrip)},
	{method: "POST", local: pathTrace, message: true, joined: true, handle: (*call).trace},
	{method: "POST", local: pathDryRun, joined: true, handle: (*call).dryRun},
	{method: "GET", local: pathListen, stream: true, handle: (*call).listen},
	{method: "GET", local: pathSubscribe, stream: true, joined: true, handle: (*call).subscribe},
	{method: "GET", local: pathWatch, stream: true, handle: (*call).listen},
	{method: "GET", local: pathEnter, stream: true, handle: (*call).listen},
	{method: "POST", local: pathListen + "/{session}/{seq}", handle: (*call).answer},
	{method: "GET", local: pathProviders, stream: true, joined: true, handle: (*call).providers},
	{method: "GET", local: pathLookup, joined: true, handle: (*call).lookup},
	{method: "POST", local: pathOffer, stream: true, handle: (*call).offer},
	{method: "POST", local: pathPipe, stream: true, joined: true, handle: (*call).pipe},
	{method: "POST", local: pathOutbox, message: true, handle: (*call).outboxPut},
	{method: "GET", local: pathOutbox, stream: true, handle: (*call).outboxList},
	{method: "GET", local: pathOutbox + "/{node}/{seq}", handle: withID(Agent.OutboxShow)},
	{method: "DELETE", local: pathOutbox + "/{node}/{seq}", handle: withID(Agent.OutboxRemove)},
	{method: "POST", local: pathOutbox + "/{node}/{seq}", handle: withID(Agent.OutboxRetry)},
}

// maxPath exceeds the length of every valid path, in bytes.
const maxPath = 1 << 10

// findRoute sets c.route and c.params from the method and the path. Without a match it
// returns the methods that the path has at this door.
func (c *call) findRoute() (allowed []string) {
	if len(c.r.URL.Path) > maxPath {
		return nil
	}
	segments := strings.Split(c.r.URL.EscapedPath(), "/")
	for _, rt := range routes {
		pattern := rt.local
		if c.gateway != nil {
			pattern = rt.public
		}
		params, ok := matchPath(pattern, segments)
		if ok && rt.method == c.r.Method {
			c.route, c.params = rt, params
			return nil
		}
		if ok {
			allowed = append(allowed, rt.method)
		}
	}
	return allowed
}

// matchPath compares segments as they were written and unescapes only parameters. Unlike
// with http.ServeMux, no escape, dot or doubled slash leads to a route or a redirect.
// A topic at the end of a path may contain slashes, since proxies decode %2F.
func matchPath(pattern string, segments []string) (url.Values, bool) {
	last := strings.Count(pattern, "/")
	if strings.HasSuffix(pattern, "/{"+paramTopic+"}") && len(segments) > last {
		segments = append(segments[:last:last], strings.Join(segments[last:], "/"))
	}
	if pattern == "" || last+1 != len(segments) {
		return nil, false
	}
	params := url.Values{}
	for i, want := range strings.Split(pattern, "/") {
		if strings.HasPrefix(want, "{") {
			value, err := url.PathUnescape(segments[i])
			if err != nil || value == "" {
				return nil, false
			}
			params.Set(strings.Trim(want, "{}"), value)
		} else if want != segments[i] {
			return nil, false
		}
	}
	return params, true
}

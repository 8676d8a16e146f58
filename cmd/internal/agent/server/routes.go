package server

import (
	"context"
	"net/url"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
)

const pathTopic = "/v1/topics/{topic}"

// A route is one call of the API. A path segment such as {node} sets the parameter of that name.
type route struct {
	method string
	local  string     // path on the control socket; empty if not served there
	public string     // path on the gateway; empty if not served there
	query  []string   // parameters that the gateway accepts
	kind   string     // message kind, if the body is a message; faults then report its outcome
	joined bool       // the call needs the member list, so it waits for the agent to join
	stream bool       // runs without a timeout; the gateway accepts a ticket for it
	needs  authorizer // nil restricts the route to the agent's user and root

	localQuery []string // parameters that the control socket accepts, in addition to the timeout

	// handle returns the response. A []byte is written unchanged, and any other value as JSON. nil means that handle
	// has written the response itself.
	handle func(*apiCall, context.Context) (any, error)
}

func (rt route) isMessage() bool { return rt.kind != "" }

func messageQuery(kind string, names ...string) []string {
	for _, o := range api.PublicOptions(kind) {
		if o.Header == "" {
			names = append(names, o.Name)
		}
	}
	if kind == api.KindBroadcast {
		names = append(names, api.ParamTo)
	}
	return append(names, api.ParamHeader)
}

var streamQuery = []string{paramTicket, paramLastEventID}

// Parameters at the control socket.
var (
	targetQuery   = api.SendParams()
	deliveryQuery = append(api.SendParams(), api.ParamHeader, api.ParamTo)
	offerQuery    = []string{api.ParamSession, api.ParamService, api.ParamEndpoint, api.ParamShared}
	connectQuery  = []string{api.ParamNode, api.ParamPort, api.OptionWait.Name}
	exposeQuery   = []string{api.ParamPort, api.ParamGroup, api.ParamEndpoint}
	dialQuery     = []string{api.ParamNode, api.ParamService, api.ParamEndpoint}
)

// routes is the whole API. A public path exposes a call to token holders on any machine, and must also be listed in
// TestPublicRoutes and in openapi.json.
var routes = []route{
	// The control socket and the gateway.
	{method: "POST", local: api.PathSend, public: "/v1/nodes/{node}/send", kind: api.KindSend, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindSend, api.ParamTopic, api.ParamTimeout)},
	{method: "POST", local: api.PathRequest, public: "/v1/nodes/{node}/request", kind: api.KindRequest, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindRequest, api.ParamTopic, api.ParamTimeout)},
	{method: "POST", local: api.PathPush, public: "/v1/nodes/{node}/push", kind: api.KindPush, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindPush, api.ParamTopic, api.ParamTimeout)},
	{method: "POST", local: api.PathOutbox, public: "/v1/nodes/{node}/outbox", kind: api.KindOutbox, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindOutbox, api.ParamTopic, api.ParamTimeout)},
	{method: "POST", local: api.PathBroadcast, public: api.PathBroadcast, kind: api.KindBroadcast, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindBroadcast, api.ParamTopic, api.ParamTimeout)},
	{method: "POST", local: api.PathPublish, public: pathTopic, kind: api.KindPublish, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody,
		query: messageQuery(api.KindPublish, api.ParamTimeout)},
	{method: "GET", local: api.PathMembers, public: api.PathMembers, needs: maySeeMembers, handle: (*apiCall).members},
	{method: "GET", local: api.PathEvents, public: api.PathEvents, query: streamQuery, stream: true, needs: maySeeMembers, handle: (*apiCall).events},
	{method: "GET", local: pathJobResult, public: pathJobResult, query: []string{api.ParamTimeout}, needs: byJob, handle: (*apiCall).jobResult},
	{method: "POST", local: pathJobRetry, public: pathJobRetry, query: []string{api.ParamTimeout}, needs: byJob, handle: withJobAction(api.JobRetry)},
	{method: "DELETE", local: pathJob, public: pathJob, query: []string{api.ParamTimeout}, needs: byJob, handle: withJobAction(api.JobCancel)},
	{method: "GET", local: pathJob, public: pathJob, query: jobQuery, localQuery: jobQuery, needs: byJob, handle: (*apiCall).jobState},

	// The gateway only.
	{method: "GET", public: "/v1/messages", query: []string{api.ParamTopic, api.ParamWatch, paramTicket, paramLastEventID}, stream: true, needs: mayListen, handle: (*apiCall).messages},
	{method: "GET", public: pathTopic, query: streamQuery, stream: true, joined: true, needs: maySubscribe, handle: (*apiCall).follow},
	{method: "POST", public: pathRequestAll, kind: api.KindRequest, query: requestAllQuery(), needs: mayQuery, handle: (*apiCall).requestAll},
	{method: "GET", public: "/v1/ws", query: []string{paramTicket}, stream: true, needs: anyCaller, handle: (*apiCall).websocket},
	{method: "POST", public: "/v1/tickets", query: []string{paramScope}, needs: anyCaller, handle: (*apiCall).ticket},
	{method: "GET", public: "/v1/openapi.json", needs: anyCaller, handle: (*apiCall).openapi},

	// The control socket only.
	{method: "GET", local: api.PathInfo, needs: isProgram, handle: (*apiCall).info},
	{method: "POST", local: api.PathJoin, handle: withJSON(Backend.Join)},
	{method: "POST", local: api.PathForget, handle: withJSON(Backend.Forget)},
	{method: "POST", local: api.PathGroups, joined: true, needs: isProgram, handle: withJSON(Backend.Groups)},
	{method: "POST", local: api.PathTags, handle: withJSON(Backend.Tags)},
	{method: "POST", local: api.PathKeys, joined: true, handle: withJSON(Backend.Keys)},
	{method: "POST", local: api.PathCharter, handle: withJSONUpTo(admin.MaxCharterCall, Backend.Charter)},
	{method: "POST", local: api.PathRevocations, joined: true, handle: withJSONUpTo(api.MaxPublication, Backend.Revocations)},
	{method: "POST", local: api.PathLeave, handle: (*apiCall).leave},
	{method: "POST", local: api.PathDrain, stream: true, handle: (*apiCall).drain},
	{method: "POST", local: api.PathReload, stream: true, handle: withJSON(Backend.Reload)},
	{method: "GET", local: api.PathSession, stream: true, needs: anyCaller, handle: (*apiCall).session},
	{method: "POST", local: api.PathBroadcastTo, kind: api.KindBroadcast, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody},
	{method: "GET", local: api.PathRecipients, joined: true, localQuery: targetQuery, needs: isProgram, handle: (*apiCall).recipients},
	{method: "GET", local: api.PathAudience, localQuery: targetQuery, needs: mayQuery, handle: (*apiCall).listAudience},
	{method: "POST", local: api.PathPing, joined: true, localQuery: targetQuery, needs: isProgram, handle: (*apiCall).ping},
	{method: "POST", local: api.PathExamine, handle: withJSON(Backend.Examine)},
	{method: "POST", local: api.PathRoundTrip, joined: true, needs: isProgram, handle: withJSON(Backend.RoundTrip)},
	{method: "POST", local: api.PathSubscriptions, joined: true, needs: isProgram, handle: withJSON(Backend.Subscriptions)},
	{method: "POST", local: api.PathBacklog, joined: true, needs: isProgram, handle: withJSON(Backend.Backlog)},
	{method: "POST", local: api.PathNearby, needs: isProgram, handle: withJSON(Backend.Nearby)},
	{method: "POST", local: api.PathTrace, kind: api.KindSend, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).trace},
	{method: "POST", local: api.PathTraceOwner, kind: api.KindSend, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).trace},
	{method: "POST", local: api.PathDryRun, localQuery: deliveryQuery, needs: isProgram, handle: (*apiCall).dryRun},
	{method: "POST", local: api.PathDryRunOwner, localQuery: deliveryQuery, needs: isProgram, handle: (*apiCall).dryRun},
	{method: "GET", local: api.PathProviders, stream: true, joined: true, localQuery: []string{api.ParamService}, needs: isProgram, handle: (*apiCall).providers},
	{method: "GET", local: api.PathIdentityFeed, stream: true, handle: (*apiCall).identityFeed},
	{method: "GET", local: api.PathLookup, joined: true, localQuery: []string{api.ParamNode, api.ParamService}, needs: isProgram, handle: (*apiCall).lookup},
	{method: "POST", local: api.PathOffer, stream: true, localQuery: offerQuery, handle: (*apiCall).offer},
	{method: "POST", local: api.PathDial, stream: true, joined: true, localQuery: dialQuery, handle: (*apiCall).dial},
	{method: "POST", local: api.PathAccept, stream: true, localQuery: []string{api.ParamPort}, handle: (*apiCall).acceptFor},
	{method: "POST", local: api.PathConnect, stream: true, localQuery: connectQuery, needs: isProgram, handle: withPorts((*apiCall).connect)},
	{method: "POST", local: api.PathExpose, stream: true, localQuery: exposeQuery, needs: isProgram, handle: withPorts((*apiCall).expose)},
	{method: "POST", local: api.PathExpose + "/{id}", stream: true, localQuery: []string{api.ParamReason}, needs: isProgram, handle: withPorts((*apiCall).answerPortCall)},
	{method: "POST", local: api.PathPipe, stream: true, joined: true, localQuery: targetQuery, needs: isProgram, handle: (*apiCall).pipe},
	{method: "POST", local: api.PathJobs, kind: api.KindOutbox, localQuery: deliveryQuery, needs: mayDeliver, handle: (*apiCall).deliverBody},
	{method: "GET", local: api.PathOutboxCounts, handle: (*apiCall).outboxCounts},
	{method: "GET", local: api.PathOutbox, stream: true, localQuery: []string{api.ParamNode, api.ParamDead}, handle: (*apiCall).outboxList},
	{method: "GET", local: api.PathOutbox + "/{node}/{seq}", handle: withID(api.Agent.OutboxShow)},
	{method: "DELETE", local: api.PathOutbox + "/{node}/{seq}", handle: withID(api.Agent.OutboxRemove)},
	{method: "POST", local: api.PathOutbox + "/{node}/{seq}", handle: withID(api.Agent.OutboxRetry)},
}

// maxPath exceeds the length of every valid path, in bytes.
const maxPath = 1 << 10

// findRoute sets c.route and c.params from the method and the path. If no route matches, it returns the methods that
// this server allows for the path.
func (c *apiCall) findRoute() (allowed []string) {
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

// matchPath compares segments verbatim and unescapes only parameters. Unlike http.ServeMux, it never cleans or
// redirects a path. A job ID, or a topic at the end of a path, may contain slashes, because proxies decode %2F.
func matchPath(pattern string, segments []string) (url.Values, bool) {
	last := strings.Count(pattern, "/")
	if strings.HasSuffix(pattern, "/{"+api.ParamTopic+"}") && len(segments) > last {
		segments = append(segments[:last:last], strings.Join(segments[last:], "/"))
	}
	if strings.HasPrefix(pattern, pathJob) {
		segments = joinJobID(segments)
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

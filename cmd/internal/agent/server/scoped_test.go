package server_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const (
	wholeToken  = "Zq8kLw3VtX1pRb7NcYe5"
	scopedToken = "Hd4mQs9JfA2uKo6GxTi0"
	queryToken  = "Wn7cPy1EzB5vMr3LgUa8" // it also has the scope "members", which a query needs

	mistypedTopic = "salariez"
	mistypedMap   = "bonusez"
)

// secrets are a node, a group, a topic and a map that a caller with scopes must not learn from its typos.
var secrets = []string{"payroll", "@auditors", "salaries", "bonuses"}

// reveals classifies what a route or frame reveals about the secrets to a caller without scopes.
type reveals int

const (
	nothing     reveals = iota
	suggestions         // the test checks that they appear, so that its typos keep exercising the filter
	members             // it lists all nodes, which the scope "members" allows
)

var routeReveals = map[string]reveals{
	"POST /v1/nodes/{node}/send": suggestions, "POST /v1/nodes/{node}/request": suggestions,
	"POST /v1/nodes/{node}/push": suggestions, "POST /v1/nodes/{node}/outbox": suggestions,
	"POST /v1/broadcast": suggestions, "POST /v1/request-all": suggestions, "POST /v1/topics/{topic}": suggestions,
	"GET /v1/jobs/{job}": suggestions, "GET /v1/jobs/{job}/result": suggestions,
	"POST /v1/jobs/{job}/retry": suggestions, "DELETE /v1/jobs/{job}": nothing,
	"GET /v1/members": members, "GET /v1/events": members,
	"GET /v1/messages": nothing, "GET /v1/topics/{topic}": nothing,
	"GET /v1/ws": nothing, "POST /v1/tickets": nothing, "GET /v1/openapi.json": nothing,
}

var frameReveals = map[string]reveals{
	"send": suggestions, "request": suggestions, "push": suggestions, "outbox": suggestions, "broadcast": suggestions,
	"publish": suggestions, "audience": suggestions, "query": suggestions, "job": suggestions, "members": members,
	"map_get": suggestions, "map_set": suggestions, "map_delete": suggestions, "map_list": suggestions,
	"map_watch": suggestions, "map_hold": suggestions, "maps": suggestions,
	"listen": nothing, "subscribe": nothing, "hello": nothing, "flush": nothing,
	"answer": nothing, "drain": nothing, "cancel": nothing,
}

func TestNoRouteRevealsNamesToAScopedToken(t *testing.T) {
	t.Parallel()
	g := startCluster(t)
	routes := server.PublicRoutes()
	for _, route := range slices.Backward(slices.Sorted(maps.Keys(routes))) { // DELETE comes last, since it cancels the job
		method, pattern, _ := strings.Cut(route, " ")
		names := slices.Clone(routes[route])
		for segment := range strings.SplitSeq(pattern, "/") {
			if strings.HasPrefix(segment, "{") {
				names = append(names, strings.Trim(segment, "{}"))
			}
		}
		g.check(route, routeReveals, names, func(token string, fields map[string]any) string {
			path, query := pattern, url.Values{}
			for name, value := range fields {
				if placeholder := "{" + name + "}"; strings.Contains(path, placeholder) {
					path = strings.Replace(path, placeholder, url.PathEscape(fmt.Sprint(value)), 1)
				} else {
					query.Set(name, fmt.Sprint(value))
				}
			}
			if strings.Contains(path, "{") {
				t.Fatalf("%s: add a mistyped value for its parameter to typos", route)
			}
			return g.call(token, method, path+"?"+query.Encode())
		})
	}
}

func TestNoFrameRevealsNamesToAScopedToken(t *testing.T) {
	t.Parallel()
	g := startCluster(t)
	for _, kind := range frame.ClientTypes() {
		g.check(kind, frameReveals, frame.Fields(kind), func(token string, fields map[string]any) string {
			fields = maps.Clone(fields)
			fields["type"], fields["ref"] = kind, 1
			return g.exchange(token, fields)
		})
	}
}

// gateway is the HTTP gateway of the agent "front", in a cluster with the agents "desk" and "payroll".
type gateway struct {
	t   *testing.T
	url string
	job string // the ID of a job that waits because of its mistyped topic
}

// check makes a call with every typo that its parameters or fields allow, and looks for secrets in the responses.
func (g *gateway) check(what string, table map[string]reveals, names []string, call func(token string, fields map[string]any) string) {
	kind, isListed := table[what]
	if !isListed {
		g.t.Errorf("%s is not covered; add it to this test's table, and its names to typos", what)
		return
	}
	calls := g.typos(names)
	if kind == suggestions {
		testwait.For(g.t, what+" reveals a name without scopes", func() bool {
			return slices.ContainsFunc(calls, func(fields map[string]any) bool { return hasSecret(call(wholeToken, fields)) })
		})
	}
	tokens := []string{scopedToken}
	if kind != members {
		tokens = append(tokens, queryToken)
	}
	for _, fields := range calls {
		for _, token := range tokens {
			if response := call(token, fields); hasSecret(response) {
				g.t.Errorf("%s with %v reveals a name: %s", what, fields, response)
			}
		}
	}
}

func hasSecret(text string) bool {
	return slices.ContainsFunc(secrets, func(name string) bool { return strings.Contains(text, name) })
}

// typos returns the arguments of the calls to make for a route or frame that has those parameters or fields.
func (g *gateway) typos(names []string) []map[string]any {
	calls := []map[string]any{{}}
	vary := func(name string, values ...any) {
		if !slices.Contains(names, name) {
			return
		}
		var varied []map[string]any
		for _, call := range calls {
			for _, value := range values {
				call = maps.Clone(call)
				if call[name] = value; value == nil {
					delete(call, name)
				}
				varied = append(varied, call)
			}
		}
		calls = varied
	}
	for _, name := range []string{"node", "to"} {
		vary(name, "payrolk", "@auditorz", "auditors", "desk", "@clerks") // the last two exist, and reject the topic
	}
	for _, name := range []string{"job", "id"} {
		vary(name, g.job, "payrolk/1")
	}
	vary("topic", mistypedTopic)
	vary("topics", []string{mistypedTopic})
	vary("group", "@auditorz")
	vary("groups", []string{"@auditorz"})
	vary("answer", true)
	vary("map", mistypedMap)
	if slices.Contains(names, "map") {
		vary("key", "k")
		vary("body", "1")
	}
	vary("timeout", "200ms") // some calls fail only when it expires
	for _, option := range []string{"wait", "force", "require", "acked"} {
		vary(option, nil, true)
	}
	return calls
}

// call returns the status, the headers and the body of a response. Of an event stream, it reads only the start.
func (g *gateway) call(token, method, path string) string {
	req, err := http.NewRequestWithContext(g.t.Context(), method, g.url+path, nil)
	check(g.t, err)
	req.Header.Set("Authorization", "Bearer "+token)
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	check(g.t, err)
	defer resp.Body.Close()
	var body []byte
	if resp.Header.Get("Content-Type") == "text/event-stream" {
		body, err = bufio.NewReader(resp.Body).ReadBytes('\n')
	} else {
		body, err = io.ReadAll(resp.Body)
	}
	check(g.t, err)
	return fmt.Sprintf("%s %v %v\n%s", resp.Status, resp.Header, resp.Trailer, body)
}

// exchange sends a frame in a new session, and returns the agent's frames up to the response.
func (g *gateway) exchange(token string, fields map[string]any) (received string) {
	ctx, cancel := context.WithTimeout(g.t.Context(), testwait.Limit)
	defer cancel()
	ws, _, err := websocket.Dial(ctx, g.url+"/v1/ws", &websocket.DialOptions{HTTPHeader: http.Header{"Authorization": {"Bearer " + token}}})
	check(g.t, err)
	defer ws.CloseNow()
	if fields["type"] != frame.TypeHello {
		check(g.t, ws.Write(ctx, websocket.MessageText, []byte(`{"type":"hello"}`)))
	}
	text, err := json.Marshal(fields)
	check(g.t, err)
	check(g.t, ws.Write(ctx, websocket.MessageText, text))
	last := `"ref":1`
	if slices.Contains([]any{"hello", "answer", "drain", "cancel"}, fields["type"]) { // these may have no response
		last = `"ref":2`
		check(g.t, ws.Write(ctx, websocket.MessageText, []byte(`{"type":"flush","ref":2}`)))
	}
	for !strings.Contains(received, last) {
		_, text, err := ws.Read(ctx)
		check(g.t, err)
		received += string(text)
	}
	return received
}

func startCluster(t *testing.T) *gateway {
	dir := sockettest.ShortDir(t)
	var tokens strings.Builder
	fmt.Fprintf(&tokens, "%s\n%s members *\n", wholeToken, queryToken)
	for _, token := range []string{scopedToken, queryToken} {
		for _, scope := range []string{"* " + mistypedTopic, "listen " + mistypedTopic, "enter auditorz", "read,write " + mistypedMap} {
			fmt.Fprintln(&tokens, token, scope)
		}
	}
	check(t, os.WriteFile(filepath.Join(dir, "tokens"), []byte(tokens.String()), 0o600))
	front := startAgent(t, dir, "front", "--http", "127.0.0.1:0", "--http-token-file", filepath.Join(dir, "tokens"), "--map", "bonuses")
	startAgent(t, dir, "payroll", "--join", front.Addr, "--group", "auditors")
	startAgent(t, dir, "desk", "--join", front.Addr, "--group", "clerks")
	run(t, "listen", "--socket", filepath.Join(dir, "desk.sock"), "--topic", "salaries")
	run(t, "subscribe", "--socket", filepath.Join(dir, "payroll.sock"), "salaries")

	g := &gateway{t: t, url: front.HTTP.URL}
	for _, path := range []string{"/v1/nodes/@auditorz/send?topic=", "/v1/nodes/@clerks/send?topic=", "/v1/topics/"} {
		testwait.For(t, path+" suggests a name", func() bool { return hasSecret(g.call(wholeToken, "POST", path+mistypedTopic)) })
	}
	_, body, _ := strings.Cut(g.call(scopedToken, "POST", "/v1/nodes/desk/outbox?result=true&force=true&topic="+mistypedTopic), "\n")
	var stored api.Stored
	check(t, json.Unmarshal([]byte(body), &stored))
	g.job = stored.ID
	return g
}

func startAgent(t *testing.T, dir, name string, flags ...string) (info api.Info) {
	socket := filepath.Join(dir, name+".sock")
	run(t, append([]string{"agent", "--name", name, "--bind", "127.0.0.1:0", "--socket", socket, "--data-dir", filepath.Join(dir, name)}, flags...)...)
	control := admin.New(socket)
	defer control.Close()
	testwait.For(t, name+" is ready", func() bool {
		var err error
		info, err = control.Info(t.Context())
		return err == nil && !info.NotReady
	})
	return info
}

// run runs a command in this process until the test ends.
func run(t *testing.T, args ...string) {
	ctx, cancel := context.WithCancel(context.Background())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		cli.Run(ctx, append([]string{"parley"}, args...), cli.Streams{Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard})
	}()
	t.Cleanup(func() {
		cancel()
		<-exited
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

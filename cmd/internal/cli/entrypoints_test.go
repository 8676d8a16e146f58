package cli_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/interop/clients"
)

// A deliveryCase describes a message and the outcome that every entry point must report for it.
type deliveryCase struct {
	name     string
	kind     string // default: send
	to       api.SendOptions
	timeout  time.Duration // default: testwait.Limit
	tooLarge bool
	killed   bool                              // the first caller is killed while the handler runs, and the message is sent again
	during   func(m *mesh, to api.SendOptions) // runs during the call, which then uses a unique topic and group

	code     api.Code // empty: success
	outcome  string
	words    string // expected substring of the error
	wantHint bool   // the sender may have confused subscribers with listeners, so programs get a hint
	ran      string // the nodes whose listeners get the message
}

func deliveryCases(m *mesh) []deliveryCase {
	const broadcast, publish, push, outbox = api.KindBroadcast, api.KindPublish, api.KindPush, api.KindOutbox
	const shortTimeout = 150 * time.Millisecond
	listenLate := func(m *mesh, to api.SendOptions) {
		m.listen("c", api.ListenOptions{Topics: []string{to.Topic}, Groups: []string{to.Node}})
	}
	return []deliveryCase{
		// These cases must run first, because a node that has left counts as down only within
		// broadcast.RestartWindow.
		{name: "broadcast with a member down", kind: broadcast, to: api.SendOptions{Node: "@role=web", Topic: "ok"}, code: api.CodePartial, words: "1 of 2 nodes", ran: "b"},
		{name: "broadcast with a member down, alive", kind: broadcast, to: api.SendOptions{Node: "@role=web", Topic: "ok", Alive: true}, ran: "b"},

		{name: "handled", to: api.SendOptions{Node: "b", Topic: "ok"}, ran: "b"},
		{name: "handled by a member", to: api.SendOptions{Node: "@pair", Topic: "only-c"}, ran: "c"},
		{name: "unknown node", to: api.SendOptions{Node: "nobody", Topic: "ok"}, code: api.CodeUnknownNode, outcome: api.NotDelivered, words: "no node with that name"},
		{name: "empty group", to: api.SendOptions{Node: "@nobody", Topic: "ok"}, code: api.CodeEmptyGroup, outcome: api.NotDelivered},
		{name: "no listener", to: api.SendOptions{Node: "b", Topic: "unheard"}, code: api.CodeNoListener, outcome: api.NotDelivered, words: "no listener for topic unheard", wantHint: true},
		{name: "listener outside the group", to: api.SendOptions{Node: "@pair", Topic: "ok"}, code: api.CodeNoListener, outcome: api.NotDelivered, words: "no listener for topic ok"},
		{name: "reserved topic", to: api.SendOptions{Node: "b", Topic: "$x"}, code: api.CodeUsage, outcome: api.NotDelivered, words: "reserved"},
		{name: "handler failed", to: api.SendOptions{Node: "b", Topic: "fails"}, code: api.CodeHandlerFailed, outcome: api.HandlerFailed, words: handlerError, ran: "b"},
		{name: "timeout", to: api.SendOptions{Node: "b", Topic: "hangs"}, timeout: shortTimeout, code: api.CodeTimeout, outcome: api.Unknown, ran: "b"},
		{name: "too large", to: api.SendOptions{Node: "b", Topic: "ok"}, tooLarge: true, code: api.CodeTooLarge, outcome: api.NotDelivered, words: "too large"},
		{name: "owner b", to: api.SendOptions{Node: "@pair", Topic: "job", Owner: m.keyOwnedBy("b")}, ran: "b"},
		{name: "owner c", to: api.SendOptions{Node: "@pair", Topic: "job", Owner: m.keyOwnedBy("c")}, ran: "c"},
		{name: "owner without a listener", to: api.SendOptions{Node: "@pair", Topic: "only-c", Owner: m.keyOwnedBy("b")}, code: api.CodeNoListener, outcome: api.NotDelivered},
		{name: "owner without a group", to: api.SendOptions{Node: "b", Topic: "ok", Owner: "k"}, code: api.CodeUsage, outcome: api.NotDelivered, words: "not a group"},
		{name: "key for a group", to: api.SendOptions{Node: "@pair", Topic: "job", Key: "k"}, code: api.CodeUsage, outcome: api.NotDelivered, words: "its own idempotency keys"},
		{name: "key, killed and repeated", to: api.SendOptions{Node: "b", Topic: "held", Key: "k"}, killed: true, ran: "b"},
		{name: "request with a key, killed and repeated", kind: api.KindRequest, to: api.SendOptions{Node: "b", Topic: "held", Key: "k"}, killed: true, ran: "b"},
		{name: "wait for a member", to: api.SendOptions{Wait: true}, during: listenLate, ran: "c"},
		{name: "wait times out", to: api.SendOptions{Node: "nobody", Topic: "ok", Wait: true}, timeout: shortTimeout, code: api.CodeTimeout, outcome: api.NotDelivered, words: "the node did not appear"},

		{name: "request", kind: api.KindRequest, to: api.SendOptions{Node: "@pair", Topic: "only-c"}, ran: "c"},
		{name: "request that fails", kind: api.KindRequest, to: api.SendOptions{Node: "b", Topic: "fails"}, code: api.CodeHandlerFailed, outcome: api.HandlerFailed, words: handlerError, ran: "b"},

		{name: "push", kind: push, to: api.SendOptions{Node: "b", Topic: "ok"}, ran: "b"},
		{name: "push whose handler fails", kind: push, to: api.SendOptions{Node: "b", Topic: "fails"}, ran: "b"},
		{name: "push to an owner", kind: push, to: api.SendOptions{Node: "@pair", Topic: "job", Owner: m.keyOwnedBy("c")}, ran: "c"},
		{name: "push to an unknown node", kind: push, to: api.SendOptions{Node: "nobody", Topic: "ok"}, code: api.CodeUnknownNode, outcome: api.NotDelivered},
		{name: "push too large", kind: push, to: api.SendOptions{Node: "b", Topic: "ok"}, tooLarge: true, code: api.CodeTooLarge, outcome: api.NotDelivered, words: "too large"},

		{name: "outbox", kind: outbox, to: api.SendOptions{Node: "b", Topic: "ok"}, ran: "b"},
		{name: "outbox for a group", kind: outbox, to: api.SendOptions{Node: "@pair", Topic: "only-c", Once: true}, ran: "c"},
		{name: "outbox for an absent node", kind: outbox, to: api.SendOptions{Node: "away", Topic: "ok"}},
		{name: "outbox with a reserved topic", kind: outbox, to: api.SendOptions{Node: "b", Topic: "$x"}, code: api.CodeUsage, outcome: api.NotDelivered, words: "reserved"},

		{name: "broadcast", kind: broadcast, to: api.SendOptions{Node: "@pair", Topic: "job"}, ran: "b c"},
		{name: "broadcast that one misses", kind: broadcast, to: api.SendOptions{Node: "@pair", Topic: "only-c"}, code: api.CodePartial, words: "1 of 2 nodes", ran: "c"},
		{name: "broadcast that one misses, alive", kind: broadcast, to: api.SendOptions{Node: "@pair", Topic: "only-c", Alive: true}, code: api.CodePartial, words: "1 of 2 nodes", ran: "c"},
		{name: "broadcast without listeners", kind: broadcast, to: api.SendOptions{Node: "@pair", Topic: "unheard"}, code: api.CodeNoListener, outcome: api.NotDelivered},
		{name: "broadcast to an empty group", kind: broadcast, to: api.SendOptions{Node: "@nobody", Topic: "ok"}, code: api.CodeEmptyGroup, outcome: api.NotDelivered},

		{name: "publish", kind: publish, to: api.SendOptions{Topic: "news", Acked: true}, ran: "b"},
		{name: "publish that fails", kind: publish, to: api.SendOptions{Topic: "fails", Acked: true}, code: api.CodePartial, words: "1 of 1", ran: "b"},
		{name: "publish to nobody", kind: publish, to: api.SendOptions{Topic: "unheard"}},
		{name: "publish that requires a subscriber", kind: publish, to: api.SendOptions{Topic: "unheard", Require: true}, code: api.CodeNoListener, outcome: api.NotDelivered, wantHint: true},
	}
}

// A report is the outcome of a message, as an entry point reports it.
type report struct {
	exit    int
	outcome string
	message string
	body    string // the ID of a job, or its result
}

// subscribersUnknown reports whether a publish failed because nodes had not reported their subscribers in time.
func (r report) subscribersUnknown() bool {
	return strings.Contains(r.message, "may have missed subscribers") || strings.Contains(r.message, "its subscribers are unknown")
}

// An entryPoint is an interface for sending messages, such as the command line, the gateway or a client.
type entryPoint struct {
	name       string
	kinds      []string
	dryRun     bool
	program    bool // an API rather than a command line
	noKeys     bool
	onlyKilled bool
	immortal   bool // its caller cannot be killed
	deliver    deliverFunc
	result     resultFunc // nil if it stores no jobs
}

// A deliverFunc sends a message. Canceling ctx kills the caller.
type deliverFunc func(ctx context.Context, d api.Delivery, timeout time.Duration) report

// allKinds is ordered so that tests can slice it: send comes first, and outbox, which a temporary node lacks, comes
// last.
var allKinds = []string{api.KindSend, api.KindRequest, api.KindBroadcast, api.KindPublish, api.KindPush, api.KindOutbox}

// A message has the same outcome and reaches the same listeners through every entry point.
func TestEntryPointsAgree(t *testing.T) {
	m := startMesh(t)
	all, goClient := allKinds, m.goClient()
	checkCases(t, m, []entryPoint{
		{name: "command", kinds: all, deliver: m.command("", "--socket", m.info.Socket), result: m.commandResult},
		{name: "lines", kinds: all[:2], onlyKilled: true, deliver: m.secondLine, result: m.commandResult},
		{name: "join", kinds: all[:5], noKeys: true, deliver: m.command("", "--join", m.info.Addr)},
		{name: "gateway", kinds: all, program: true, deliver: m.gateway, result: m.gatewayResult},
		{name: "websocket", kinds: all, program: true, deliver: m.websocket, result: m.websocketResult},
		{name: "go", kinds: all, program: true, deliver: goClient.deliver, result: goClient.result},
		{name: "trace", kinds: all[:1], noKeys: true, deliver: m.command("trace", "--socket", m.info.Socket)},
		{name: "trace-join", kinds: all[:1], noKeys: true, deliver: m.command("trace", "--join", m.info.Addr)},
		{name: "dry-run", kinds: all[:1], dryRun: true, noKeys: true, deliver: m.command("trace", "--dry-run", "--socket", m.info.Socket)},
	})
	checkRawOptions(t, m, "command", m.rawCommand)
	checkRawOptions(t, m, "gateway", m.rawGateway)
	checkRawOptions(t, m, "frame", m.rawFrame)
	checkRawOptions(t, m, "go", goClient.raw)
}

// The Python and JavaScript clients pass the same cases, through the socket and through the gateway.
func TestClientsAgreeWithEntryPoints(t *testing.T) {
	clients.Dir(t)
	for _, language := range []clients.Language{clients.Python, clients.JavaScript} {
		t.Run(string(language), func(t *testing.T) {
			m := startMesh(t)
			local := clients.StartCaller(t, language, clients.Address{Socket: m.info.Socket})
			remote := clients.StartCaller(t, language, clients.Address{URL: m.info.HTTP.URL, Token: m.token})
			checkCases(t, m, []entryPoint{
				{name: "socket", kinds: allKinds, program: true, immortal: true, deliver: throughClient(local), result: clientResult(local)},
				{name: "gateway", kinds: allKinds, program: true, immortal: true, deliver: throughClient(remote), result: clientResult(remote)},
			})
			checkRawOptions(t, m, string(language), rawClient(local))
		})
	}
}

func checkCases(t *testing.T, m *mesh, entries []entryPoint) {
	// The calls mostly wait, so run more of them concurrently than t.Parallel would allow. The limit protects the
	// agents, which share this process.
	var calls sync.WaitGroup
	defer calls.Wait()
	slots := make(chan struct{}, min(8*runtime.GOMAXPROCS(0), 32))
	run := func(name string, e entryPoint, check func(*testing.T, *mesh, entryPoint)) {
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			t.Run(name+"/"+e.name, func(t *testing.T) { check(t, m, e) })
		})
	}
	for _, c := range deliveryCases(m) {
		for _, e := range entries {
			if e.supports(c) {
				run(c.name, e, c.check)
			}
		}
	}
	for _, c := range jobCases() {
		for _, e := range entries {
			if e.result != nil {
				run(c.name, e, c.check)
			}
		}
	}
}

func (e entryPoint) supports(c deliveryCase) bool {
	switch {
	case e.noKeys && c.to.Key != "", e.onlyKilled && !c.killed, e.immortal && c.killed:
		return false
	}
	return slices.Contains(e.kinds, cmp.Or(c.kind, api.KindSend))
}

// killCaller sends d and kills the caller while the handler is running. It releases the handler afterward.
func (e entryPoint) killCaller(t *testing.T, m *mesh, d api.Delivery) {
	ctx, kill := context.WithCancel(m.ctx)
	var caller sync.WaitGroup
	caller.Go(func() { e.deliver(ctx, d, testwait.Limit) })
	testwait.For(t, "the handler runs", func() bool { return m.receivers(d.Body) != "" })
	kill()
	caller.Wait()
	time.Sleep(100 * time.Millisecond) // give an erroneous cancellation time to arrive
	m.release(d.Body)
}

func (c deliveryCase) check(t *testing.T, m *mesh, e entryPoint) {
	d := api.Delivery{Kind: cmp.Or(c.kind, api.KindSend), SendOptions: c.to, Body: []byte(t.Name())}
	if c.tooLarge {
		d.Body = make([]byte, api.MaxMessage+1)
	}
	if c.killed {
		d.Key = d.Kind + "-" + e.name
		e.killCaller(t, m, d)
	}
	if c.during != nil {
		d.Node, d.Topic = "@late-"+e.name, "late-"+e.name
		to, meantime, done := d.SendOptions, c.during, make(chan struct{})
		defer func() { <-done }()
		time.AfterFunc(100*time.Millisecond, func() {
			defer close(done)
			meantime(m, to)
		})
	}
	if e.dryRun && c.ran != "" { // a dry run cannot predict the handler's result
		c = deliveryCase{}
	}
	exit := 0
	if c.code != "" {
		exit = api.ExitCode(c.code)
	}
	matches := func(got report) bool {
		return got.exit == exit && got.outcome == c.outcome && strings.Contains(got.message, c.words) && m.receivers(d.Body) == c.ran
	}
	timeout := cmp.Or(c.timeout, testwait.Limit)
	got := e.deliver(m.ctx, d, timeout)
	if (d.Kind == api.KindPush || d.Kind == api.KindOutbox) && c.ran != "" && got.exit == 0 {
		testwait.For(t, "the message arrives", func() bool { return m.receivers(d.Body) != "" })
	}
	// On an overloaded machine, a short timeout can expire before the call reaches the step under test.
	for c.timeout > 0 && !matches(got) && timeout < testwait.Limit/2 {
		timeout *= 4
		d.Body = append(d.Body, '+')
		got = e.deliver(m.ctx, d, timeout)
	}
	// Overloaded nodes can also take longer than pubsub.Config.InterestWait to report their subscribers.
	for start := time.Now(); got.subscribersUnknown() && time.Since(start) < testwait.Limit; {
		t.Logf("retrying after: %s", got.message)
		time.Sleep(100 * time.Millisecond) // a repeated publish fails immediately while a node is silent
		d.Body = append(d.Body, '+')
		got = e.deliver(m.ctx, d, timeout)
	}
	if c.wantHint && e.program != strings.Contains(got.message, "subscribers only published") {
		t.Errorf("got error %q, want the hint about subscribers for programs only", got.message)
	}
	if !matches(got) {
		t.Errorf("got %+v, received by %q; want exit %d, outcome %q, %q, received by %q", got, m.receivers(d.Body), exit, c.outcome, c.words, c.ran)
	}
}

var outcomeInText = regexp.MustCompile(api.NotDelivered + "|" + api.Unknown + "|" + api.HandlerFailed)

// options returns the options of d that are set, by name.
func options(d api.Delivery) url.Values {
	q := d.Query()
	q.Del(api.ParamNode)
	q.Del(api.ParamTopic)
	if d.Kind == api.KindBroadcast {
		q.Set(api.ParamTo, d.Node)
	}
	return q
}

// command returns a deliverFunc that runs the named command. If name is empty, the message's kind selects the
// command.
func (m *mesh) command(name string, flags ...string) deliverFunc {
	return func(ctx context.Context, d api.Delivery, timeout time.Duration) report {
		return reportOfCommand(ctx, d.Body, commandLine(name, d, options(d), timeout, flags...)...)
	}
}

// commandLine returns the arguments that send d with the options q.
func commandLine(name string, d api.Delivery, q url.Values, timeout time.Duration, flags ...string) []string {
	args := append([]string{"parley", cmp.Or(name, d.Kind), "--timeout", timeout.String(), "--file", "-"}, flags...)
	if d.Kind == api.KindOutbox {
		args[1] = api.KindSend
		args = append(args, "--outbox")
	}
	for option, value := range q {
		args = append(args, "--"+strings.Replace(option, "key", "idempotency-key", 1)+"="+value[0])
	}
	switch d.Kind {
	case api.KindPublish:
		args = append(args, d.Topic)
	case api.KindBroadcast:
		args = append(args, "--topic", d.Topic)
	default:
		args = append(args, "--topic", d.Topic, d.Node)
	}
	return args
}

// reportOfCommand runs the program. The body of the report is the last line of its output.
func reportOfCommand(ctx context.Context, input []byte, args ...string) report {
	var stdout, stderr strings.Builder
	exit := cli.Run(ctx, args, cli.Streams{Stdin: bytes.NewReader(input), Stdout: &stdout, Stderr: &stderr})
	lines := strings.Split(strings.TrimSpace(stdout.String()), "\n")
	return report{exit, outcomeInText.FindString(stderr.String()), stderr.String(), lines[len(lines)-1]}
}

// secondLine sends d as the second line of --lines, because only lines after the first use the streaming session.
func (m *mesh) secondLine(ctx context.Context, d api.Delivery, timeout time.Duration) report {
	m.release([]byte("first"))
	d.Body = append([]byte("first\n"), d.Body...)
	return m.command("", "--lines", "--socket", m.info.Socket)(ctx, d, timeout)
}

func reportOf(f *api.Fault) report {
	if f == nil {
		return report{}
	}
	return report{api.ExitCode(f.Code), f.Outcome, f.Message, ""}
}

func brokenTest(err error) report { return report{exit: -1, message: err.Error()} }

func (m *mesh) gateway(ctx context.Context, d api.Delivery, timeout time.Duration) report {
	return m.post(ctx, d, options(d), timeout)
}

// post sends d through the gateway with the options q.
func (m *mesh) post(ctx context.Context, d api.Delivery, q url.Values, timeout time.Duration) report {
	keys := q[api.OptionKey.Name]
	q.Del(api.OptionKey.Name)
	q.Set("timeout", timeout.String())
	path := "/v1/nodes/" + d.Node + "/" + d.Kind
	switch d.Kind {
	case api.KindPublish:
		path = "/v1/topics/" + d.Topic
	case api.KindBroadcast:
		path = "/v1/broadcast"
		fallthrough
	default:
		q.Set("topic", d.Topic)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, m.info.HTTP.URL+path+"?"+q.Encode(), bytes.NewReader(d.Body))
	if err != nil {
		return brokenTest(err)
	}
	req.Header = m.authorization()
	req.Header[api.OptionKey.Header] = keys
	req.Header.Set("Expect", "100-continue") // so that the rejection of a large body is not lost in a reset
	got := m.reportOfRequest(req)
	var stored api.Stored
	_ = json.Unmarshal([]byte(got.body), &stored) // other kinds have no ID
	got.body = stored.ID
	return got
}

func (m *mesh) reportOfRequest(req *http.Request) report {
	resp, err := m.http.Do(req)
	if err != nil {
		return brokenTest(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 == 2 {
		body, err := io.ReadAll(resp.Body)
		if err != nil {
			return brokenTest(err)
		}
		return report{body: string(body)}
	}
	var f api.Fault
	if err := json.NewDecoder(resp.Body).Decode(&f); err != nil {
		return brokenTest(fmt.Errorf("%s: %w", resp.Status, err))
	}
	return reportOf(&f)
}

// fields returns the node and options of d in the form that frames and clients accept.
func fields(d api.Delivery) (node string, set map[string]any) {
	set = make(map[string]any)
	for name, value := range options(d) {
		set[name] = value[0]
		if value[0] == "true" {
			set[name] = true
		}
	}
	if d.Attempts != 0 {
		set["attempts"] = d.Attempts
	}
	if d.Kind == api.KindBroadcast {
		return "", set
	}
	return d.Node, set
}

func throughClient(c *clients.Caller) deliverFunc {
	return func(_ context.Context, d api.Delivery, timeout time.Duration) report {
		call := clients.MethodCall{Method: d.Kind, Topic: d.Topic, Body: d.Body, Timeout: timeout}
		call.Node, call.Options = fields(d)
		if d.Delay != 0 {
			call.Options["delay"] = d.Delay
		}
		return reportOfClient(c, call)
	}
}

func reportOfClient(c *clients.Caller, call clients.MethodCall) report {
	result, err := c.Do(call)
	switch {
	case err != nil:
		return brokenTest(err)
	case result.Code == "":
		return report{body: string(result.Body)}
	}
	return reportOf(&api.Fault{Code: api.Code(result.Code), Outcome: result.Outcome, Message: result.Message})
}

func (m *mesh) websocket(ctx context.Context, d api.Delivery, timeout time.Duration) report {
	node, frame := fields(d)
	maps.Copy(frame, map[string]any{"type": d.Kind, "ref": 1, "topic": d.Topic, "timeout": timeout.String(), "body_base64": d.Body})
	if node != "" {
		frame["node"] = node
	}
	return m.reportOfFrame(ctx, frame)
}

func (m *mesh) reportOfFrame(ctx context.Context, frame any) report {
	var answer struct {
		Error  *api.Fault
		Stored api.Stored
	}
	if err := m.exchangeFrame(ctx, frame, &answer); err != nil {
		return brokenTest(err)
	}
	got := reportOf(answer.Error)
	got.body = answer.Stored.ID
	return got
}

func (m *mesh) exchangeFrame(ctx context.Context, frame, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, 2*testwait.Limit)
	defer cancel()
	ws, _, err := websocket.Dial(ctx, m.info.HTTP.URL+"/v1/ws", &websocket.DialOptions{HTTPClient: m.http, HTTPHeader: m.authorization()})
	if err != nil {
		return err
	}
	defer ws.CloseNow()
	text, err := json.Marshal(frame)
	if err != nil {
		return err
	}
	if err := ws.Write(ctx, websocket.MessageText, text); err != nil {
		return err
	}
	_, text, err = ws.Read(ctx)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, answer)
}

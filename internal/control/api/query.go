package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
)

// MaxParallel is the largest number of concurrent requests that a query may ask for.
const MaxParallel = 1024

var (
	OptionParallel = Option{Name: "parallel"}
	OptionFailFast = Option{Name: "fail_fast", long: "fail-fast"}
)

// Query is a request to a list of nodes, or to every member of a group or of the cluster. It is run by fetching the
// [Audience], and then sending an ordinary request to each node.
type Query struct {
	SendOptions // Node is the target (see queries.ParseTarget), or empty for all nodes
	Headers     codec.Headers
	Body        []byte

	Timeout  time.Duration // for each node, and for finding the audience
	Parallel int           // concurrent requests; 0 means fanout.DefaultParallel, and disables fanout.Watcher
	FailFast bool          // start no further request after a failure

	Consumed <-chan struct{} // see fanout.Plan; may be nil

	// OnWatch, if not nil, reports on nodes whose outcome is unknown. It is called with protocol.QueryRunning when the
	// query starts to wait for such a node, and with the final state if the node finishes. Calls may be concurrent.
	OnWatch func(node, state string)
}

func CheckQueryTarget(target string, in Syntax) error {
	_, err := queries.ParseTarget(target)
	switch {
	case err == nil:
		return nil
	case in == InFlag:
		return fmt.Errorf("--%s needs a group such as @role=web, node names, or '*' for all nodes: %w", ParamTo, err)
	}
	return fmt.Errorf("invalid %s: %w", ParamTo, err)
}

func (t SendOptions) ForAudience() SendOptions {
	if t.Node == queries.AllNodes {
		t.Node = ""
	}
	return SendOptions{Node: t.Node, Topic: t.Topic, Wait: t.Wait, Alive: t.Alive}
}

// Audience lists the nodes that a query addresses. It is never empty.
type Audience struct {
	Nodes     []string           `json:"nodes,omitempty"`     // nodes to send to, in this order
	Unreached map[string]Failure `json:"unreached,omitempty"` // nodes that are reported as failed without a request
	Ignored   []string           `json:"ignored,omitempty"`   // nodes that are down and omitted from the query
}

func (a Audience) Size() int { return len(a.Nodes) + len(a.Unreached) }

// IncludingDown returns a copy of a for a query that waits for each node. It moves the members that are down from
// Unreached to the front of Nodes, so that a rolling restart does not start while a member is missing.
func (a Audience) IncludingDown() Audience {
	unreached := Missed(a.Unreached, true)
	var down []string
	for node := range a.Unreached {
		if _, stays := unreached[node]; !stays {
			down = append(down, node)
		}
	}
	slices.Sort(down)
	a.Nodes, a.Unreached = append(down, a.Nodes...), unreached
	return a
}

// Reply is the result of a query at one node.
type Reply struct {
	Node  string
	Body  []byte        // nil on failure, when any output is in Fault.Output
	Fault *Fault        // nil if the node has replied
	Took  time.Duration // 0 if no request was made
}

func (r Reply) IsSkipped() bool { return r.Fault != nil && errors.Is(r.Fault, fanout.ErrSkipped) }

// HasSucceeded reports whether the node's handler has succeeded, even if its output was too large to return.
func (r Reply) HasSucceeded() bool { return r.Fault == nil || r.Fault.OnlyOutputFailed }

func (q Query) Check() error {
	switch {
	case q.Parallel < 0 || q.Parallel > MaxParallel:
		return q.usage(fmt.Sprintf("it cannot run %d requests concurrently", q.Parallel), Advise("set %s to a number from 1 to %d", OptionParallel, MaxParallel))
	case q.Owner != "":
		return q.usage("it is for all members, not for the owner of a key", Advise("omit %s", OptionOwner))
	case len(q.Body) > MaxMessage:
		return TooLarge("the body", fmt.Sprintf("%d bytes", len(q.Body)))
	}
	if err := queries.CheckHeaders(q.Headers); err != nil {
		return q.usage(err.Error(), Advice{})
	}
	each := q.optionsFor("") // each request addresses one node, so the rules for groups do not apply
	return each.CheckOptions(KindRequest)
}

func (q Query) optionsFor(node string) SendOptions {
	to := q.SendOptions
	to.Node, to.Alive = node, false
	return to
}

func (q Query) usage(why string, next Advice) *Fault {
	return Failed(CodeUsage, NotDelivered, "request to "+q.Target(), why, next, nil)
}

func (q Query) Target() string {
	target, err := queries.ParseTarget(cmp.Or(q.Node, queries.AllNodes))
	switch {
	case err != nil, target.Group != "":
		return display.Word(q.Node)
	case target.Names == nil:
		return "all nodes"
	}
	return display.Some(target.Names)
}

func (q Query) Concurrency(a Audience) int {
	return max(min(cmp.Or(q.Parallel, fanout.DefaultParallel), len(a.Nodes)), 1)
}

// Run sends the request to each node of a by calling deliver, such as [Sender.Deliver]. It yields exactly one Reply for
// each node, in the manner of [fanout.Run].
func (q Query) Run(ctx context.Context, a Audience, deliver func(context.Context, Delivery) (Result, error)) iter.Seq[Reply] {
	plan := fanout.Plan{
		Nodes: a.Nodes, Unreached: make(map[string]error),
		Parallel: q.Concurrency(a), Timeout: q.Timeout, FailFast: q.FailFast, Consumed: q.Consumed,
	}
	for node, failure := range a.Unreached {
		plan.Unreached[node] = unreachedFault(node, failure)
	}
	id, headers := queries.NewID(q.Headers)
	if q.Parallel > 0 {
		plan.Watcher = q.watcher(id, deliver)
	}
	request := func(ctx context.Context, node string) (Reply, error) {
		d := Delivery{Kind: KindRequest, SendOptions: q.optionsFor(node), Headers: headers, Body: q.Body}
		start := time.Now()
		r, err := deliver(ctx, d)
		return Reply{Body: r.Reply, Took: time.Since(start)}, err
	}
	return func(yield func(Reply) bool) {
		for r := range fanout.Run(ctx, plan, request) {
			r.Value.Node, r.Value.Fault = r.Node, faultAt(r.Node, r.Err)
			if !yield(r.Value) {
				return
			}
		}
	}
}

func (q Query) watcher(id string, deliver func(context.Context, Delivery) (Result, error)) *fanout.Watcher {
	notify := q.OnWatch
	if notify == nil {
		notify = func(string, string) {}
	}
	return &fanout.Watcher{
		MayBeRunning: func(err error) bool { return err != nil && faultAt("", err).Outcome == Unknown },
		AwaitEnd: func(ctx context.Context, node string) error {
			notify(node, protocol.QueryRunning)
			poll := Delivery{Kind: KindRequest, Node: node, Topic: protocol.TopicQuery, Wait: q.Wait, Body: []byte(id)}
			state, err := queries.AwaitFinished(ctx, q.Timeout, func(ctx context.Context) ([]byte, error) {
				r, err := deliver(ctx, poll)
				return r.Reply, err
			})
			if err == nil {
				notify(node, state)
			}
			return err
		},
	}
}

func requestTo(node string) string { return "request to " + display.Word(node) }

func unreachedFault(node string, f Failure) *Fault {
	next := Advise("try again in a moment")
	if f.isDown() {
		next = Advise("bring that node back, use %s to skip it or %s to wait for it, or remove it with %s", OptionAlive, OptionWait, Command("members --forget --name "+display.Argument(node, "NODE")))
	}
	return Failed(f.Code, f.Outcome, requestTo(node), f.Error, next, nil)
}

func faultAt(node string, err error) *Fault {
	if err == nil {
		return nil
	}
	if errors.Is(err, fanout.ErrSkipped) {
		return Failed(CodeCanceled, NotDelivered, requestTo(node), err.Error(), Advise("repeat the request for that node"), err)
	}
	f, ok := errors.AsType[*Fault](err)
	if !ok {
		return Failed(CodeInternal, Unknown, requestTo(node), err.Error(), Advice{}, err)
	}
	// The agent rejected the call before sending anything, as it does while it is joining.
	if f.Outcome == "" {
		refused := *f
		refused.Outcome = NotDelivered
		return &refused
	}
	return f
}

// ReplyJSON is a [Reply] as "parley request --all --json" and the gateway write it. Body or Base64 is set for a reply,
// and for the output of a command that has failed.
type ReplyJSON struct {
	Node     string  `json:"node"`
	Outcome  string  `json:"outcome"` // handled, NOT DELIVERED, UNKNOWN or HANDLER FAILED
	Code     Code    `json:"code,omitempty"`
	Error    string  `json:"error,omitempty"`
	Denied   bool    `json:"denied,omitempty"`
	ExitCode int     `json:"exit_code,omitempty"`
	Millis   float64 `json:"time_ms"`

	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
}

func (r Reply) JSON() ReplyJSON {
	j := ReplyJSON{Node: r.Node, Outcome: OutcomeHandled, Millis: float64(r.Took.Microseconds()) / 1000}
	if f := r.Fault; f != nil {
		j.Outcome, j.Code, j.Error, j.Denied, j.ExitCode = f.Outcome, f.Code, f.Message, f.Denied, f.ExitCode
		j.Body, j.Base64 = f.outputText()
	} else {
		j.Body, j.Base64 = BodyText(r.Body)
	}
	return j
}

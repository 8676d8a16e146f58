package server

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/jsonlimit"
)

// withJSON makes a handler of a method whose argument is the request's JSON body.
func withJSON[In, Out any](method func(Backend, context.Context, In) (Out, error)) func(*call, context.Context) (any, error) {
	return func(c *call, ctx context.Context) (any, error) {
		var in In
		if err := decodeStrictly(http.MaxBytesReader(c.w, c.r.Body, api.MaxJSON), &in); err != nil {
			return nil, usage("the call's JSON could not be read: %v", err)
		}
		return method(c.agent, ctx, in)
	}
}

// decodeStrictly reads r into v, and rejects fields that v lacks.
func decodeStrictly(r io.Reader, v any) error {
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if err := jsonlimit.Check(data); err != nil {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	return dec.Decode(v)
}

// withID makes a handler of a method whose argument is the ID of an outbox message.
func withID[Out any](method func(api.Agent, context.Context, string) (Out, error)) func(*call, context.Context) (any, error) {
	return func(c *call, ctx context.Context) (any, error) {
		return method(c.agent, ctx, c.to.Node+"/"+c.params.Get(api.ParamSeq))
	}
}

func (c *call) info(ctx context.Context) (any, error) { return c.agent.Info(ctx) }

func (c *call) leave(ctx context.Context) (any, error) { return struct{}{}, c.agent.Leave(ctx) }

func (c *call) ping(ctx context.Context) (any, error) {
	defer c.nameReceiver()
	return c.agent.Ping(ctx, c.to)
}

func (c *call) request(ctx context.Context) (any, error) {
	defer c.nameReceiver()
	return c.agent.Request(ctx, c.to, c.body)
}

// nameReceiver tells the client which member of a group was chosen, if one was.
func (c *call) nameReceiver() {
	if member := c.to.Receiver(); member != c.to.Node {
		c.w.Header().Set(api.HeaderNode, member)
	}
}

func (c *call) push(ctx context.Context) (any, error) {
	return struct{}{}, c.agent.Push(ctx, c.to, c.body)
}

// sent is the response to a handled message, with the keys of "parley send --json".
type sent struct {
	Node    string  `json:"node"`
	Group   string  `json:"group,omitempty"`
	Topic   string  `json:"topic"`
	Bytes   int     `json:"bytes"`
	Outcome string  `json:"outcome"`
	Millis  float64 `json:"time_ms"`
}

const outcomeHandled = "handled"

func (c *call) send(ctx context.Context) (any, error) {
	defer c.nameReceiver()
	start := time.Now()
	err := c.agent.Send(ctx, c.to, c.body)
	took := float64(time.Since(start).Microseconds()) / 1000
	return sent{Node: c.to.Receiver(), Group: c.to.Group(), Topic: c.to.Topic, Bytes: len(c.body), Outcome: outcomeHandled, Millis: took}, err
}

func (c *call) broadcast(ctx context.Context) (any, error) {
	receipt, err := c.sendBroadcast(ctx, c.agent, c.body)
	if err != nil || c.gateway == nil { // the command line judges a receipt itself
		return receipt, err
	}
	if !c.reliable {
		c.status = http.StatusAccepted
	}
	return receipt, checkReceipt(receipt, c.alive)
}

// checkReceipt returns CodePartial if a node has missed the broadcast, and CodeNoListener if
// no node listens to it. With alive, unreached members do not count.
func checkReceipt(r api.Receipt, alive bool) error {
	missed, all, hint := len(r.Failed), r.Members, ""
	if n := len(r.Unreached); n > 0 && !alive {
		missed, all, hint = missed+n, all+n, ", and alive=true counts live members only"
	}
	if missed == 0 {
		return nil
	}
	f := api.NewFault(api.CodePartial, "", fmt.Sprintf("broadcast failed for %d of %d nodes; the receipt has the reasons%s", missed, all, hint), nil)
	noListener := 0
	for _, failure := range r.Failed {
		if failure.Code == api.CodeNoListener {
			noListener++
		}
	}
	if noListener > 0 && noListener == r.Members {
		f = api.NewFault(api.CodeNoListener, api.NotDelivered, "broadcast failed ("+api.NotDelivered+"): no node has a listener for the topic; check it, or run \"parley listen\" on the receivers", nil)
	}
	f.Receipt = &r
	return f
}

func (c *call) members(ctx context.Context) (any, error) {
	members, err := c.agent.Members(ctx)
	if c.gateway != nil {
		return map[string]any{"members": members}, err
	}
	return members, err
}

func (c *call) events(ctx context.Context) (any, error) {
	if c.gateway != nil {
		return nil, streamEvents(ctx, c, c.agent.Events, (*sse).clusterEvent)
	}
	return streamLines(c, c.agent.Events(ctx))
}

func (c *call) listen(ctx context.Context) (any, error) {
	if c.listener.Slots > api.MaxSlots {
		return nil, usage("a listener answers at most %d messages at a time", api.MaxSlots)
	}
	return streamLines(c, c.agent.Listen(ctx, c.listener))
}

func (c *call) answer(ctx context.Context) (any, error) {
	seq, err := strconv.ParseUint(c.params.Get(api.ParamSeq), 10, 64)
	if err != nil {
		return nil, usage("%.40q is not the number of a message", c.params.Get(api.ParamSeq))
	}
	if err := c.readBody(); err != nil {
		return nil, err
	}
	a := api.Answer{Reply: c.body}
	if c.failed {
		a = api.Answer{Err: cmp.Or(string(c.body[:min(len(c.body), maxReason)]), "failed without a reason")}
		a.Declined, a.NotStarted = c.params.Has(api.ParamDeclined), c.params.Has(api.ParamNotStarted)
	}
	return struct{}{}, c.agent.Answer(ctx, c.params.Get(api.ParamSession), seq, a)
}

func (c *call) providers(ctx context.Context) (any, error) {
	return streamLines(c, c.agent.Providers(ctx, c.params.Get(api.ParamService)))
}

func (c *call) lookup(ctx context.Context) (any, error) {
	return c.agent.Lookup(ctx, c.to.Node, c.params.Get(api.ParamService))
}

// offer ties the offer to the connection, so it is withdrawn even when the client is killed.
func (c *call) offer(ctx context.Context) (any, error) {
	o := api.Offer{Session: c.params.Get(api.ParamSession), Service: c.params.Get(api.ParamService), Endpoint: c.params.Get(api.ParamEndpoint)}
	return streamLines(c, c.agent.Offer(ctx, o))
}

func (c *call) outboxPut(ctx context.Context) (any, error) {
	return c.agent.OutboxPut(ctx, c.to, c.body)
}

func (c *call) outboxList(ctx context.Context) (any, error) {
	return streamLines(c, func(yield func(api.OutboxEntry, error) bool) {
		for e, err := range c.agent.OutboxList(ctx, c.to.Node, c.dead) {
			if !yield(e, err) {
				return
			}
		}
		yield(api.OutboxEntry{}, nil) // marks the list as complete
	})
}

func (c *call) ticket(context.Context) (any, error) {
	ticket, expires, ok := c.gateway.tickets.issue(time.Now())
	if !ok {
		return nil, reject(api.CodeBusy, "%d tickets are unused; request a ticket only to open a stream", c.limits.tickets)
	}
	c.status = http.StatusCreated
	return map[string]any{"ticket": ticket, "expires": expires.UTC()}, nil
}

//go:embed openapi.json
var openAPI []byte

func (c *call) openapi(context.Context) (any, error) { return json.RawMessage(openAPI), nil }

func (c *call) trace(ctx context.Context) (any, error)  { return c.agent.Trace(ctx, c.to, c.body) }
func (c *call) dryRun(ctx context.Context) (any, error) { return c.agent.DryRun(ctx, c.to) }

func (c *call) publish(ctx context.Context) (any, error) {
	p, err := c.agent.Publish(ctx, c.to.Topic, c.publishing, c.body)
	if err != nil || c.gateway == nil { // the command line judges a receipt itself
		return p, err
	}
	if !c.publishing.Acked {
		c.status = http.StatusAccepted
	}
	return p, p.Check(c.publishing)
}

func (c *call) subscribe(ctx context.Context) (any, error) {
	return streamLines(c, c.agent.Subscribe(ctx, c.listener))
}

func (c *call) recipients(ctx context.Context) (any, error) { return c.agent.Recipients(ctx, c.to) }

// sendBroadcast makes the broadcast that a describes.
func (a *args) sendBroadcast(ctx context.Context, m api.Mail, body []byte) (api.Receipt, error) {
	if a.group != "" {
		return m.BroadcastTo(ctx, a.group, a.to.Topic, body)
	}
	return m.Broadcast(ctx, a.to.Topic, a.reliable, body)
}

package server

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"strconv"

	"github.com/parley-mesh/parley/internal/control/api"
)

const (
	pathRequestAll = "/v1/request-all"

	// headerNodes is the response header with the number of result lines, so that a client can show progress and detect
	// a broken stream.
	headerNodes = "Parley-Nodes"
)

func requestAllQuery() []string {
	names := []string{api.ParamTo, api.ParamTopic, api.ParamTimeout, api.OptionParallel.Name, api.OptionFailFast.Name, api.OptionAlive.Name}
	for _, name := range messageQuery(api.KindRequest) {
		if name != api.OptionOwner.Name {
			names = append(names, name)
		}
	}
	return names
}

// requestBudget limits the concurrent requests of queries. The gateway has one for all of its clients, and each
// session on the control socket has its own.
type requestBudget struct {
	*budget
	limit int
}

func newRequestBudget(limit int) requestBudget { return requestBudget{newBudget(limit), limit} }

func (b requestBudget) Take(n int) error {
	if !b.take(n) {
		return reject(api.CodeBusy, "queries cannot run more than %d requests concurrently; try again in a moment, or lower parallel", b.limit)
	}
	return nil
}

func (b requestBudget) Release(n int) { b.give(n) }

// audience lists the nodes that a query addresses.
func (b *base) audience(ctx context.Context, to api.SendOptions) (api.Audience, error) {
	if err := b.awaitJoin(ctx, false); err != nil {
		return api.Audience{}, err
	}
	notJoined := b.agent.CheckJoined()
	a, err := b.agent.Audience(ctx, to)
	if notJoined != nil && deniesReceiver(err) {
		return api.Audience{}, notJoined
	}
	return a, err
}

func (c *apiCall) listAudience(ctx context.Context) (any, error) { return c.audience(ctx, c.to) }

func (c *apiCall) requestAll(ctx context.Context) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	audience, err := c.audience(ctx, q.SendOptions)
	if err != nil {
		return nil, err
	}
	slots := q.Concurrency(audience)
	if err := c.gateway.queries.Take(slots); err != nil {
		return nil, err
	}
	defer c.gateway.queries.Release(slots)

	// Replace ctx, because its timeout is meant for each node rather than for the whole query. A query can run for
	// long, so cancel it if its token is invalidated.
	ctx, cancel := context.WithCancel(c.r.Context())
	defer cancel()
	defer context.AfterFunc(c.validity, cancel)()

	c.w.Header().Set("Content-Type", typeStream)
	c.w.Header().Set("X-Accel-Buffering", "no") // proxies must not buffer the lines
	c.w.Header().Set(headerNodes, strconv.Itoa(audience.Size()))
	c.extendWriteDeadline()
	c.w.WriteHeader(http.StatusOK)
	_ = c.flush() // writing the first line detects a disconnected client
	deliver := func(ctx context.Context, d api.Delivery) (api.Result, error) { return c.deliverFor(ctx, c.rights, d) }
	lines := json.NewEncoder(c.w)
	for reply := range q.Run(ctx, audience, deliver) {
		if reply.Fault != nil {
			reply.Fault = c.fault(reply.Fault, true, queryWording)
		}
		c.extendWriteDeadline()
		if lines.Encode(reply.JSON()) != nil || c.flush() != nil {
			break
		}
	}
	return nil, nil
}

func (c *apiCall) query() (api.Query, error) {
	d, err := c.message(api.KindRequest)
	if err != nil {
		return api.Query{}, err
	}
	q := api.Query{SendOptions: d.SendOptions, Headers: d.Headers, Body: d.Body, Timeout: c.timeout}
	q.Node = c.group
	parallel, failFast := api.OptionParallel.Name, api.OptionFailFast.Name
	if err := cmp.Or(parseParam(c.params, parallel, &q.Parallel), parseParam(c.params, failFast, &q.FailFast)); err != nil {
		return q, err
	}
	// Reject empty values, so that an unset variable cannot disable the safeguards of a rolling restart.
	if c.params.Has(parallel) && q.Parallel == 0 {
		return q, usage("%s is %.40q; use a number from 1 to %d", parallel, c.params.Get(parallel), api.MaxParallel)
	}
	if c.params.Has(failFast) && c.params.Get(failFast) == "" {
		return q, usage("%s is empty; use true or false", failFast)
	}
	return q, q.Check()
}

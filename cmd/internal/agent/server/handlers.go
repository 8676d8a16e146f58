package server

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"io"
	"net/http"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
)

func withJSON[In, Out any](method func(Backend, context.Context, In) (Out, error)) func(*apiCall, context.Context) (any, error) {
	return withJSONUpTo(api.MaxJSON, method)
}

func withJSONUpTo[In, Out any](limit int64, method func(Backend, context.Context, In) (Out, error)) func(*apiCall, context.Context) (any, error) {
	return func(c *apiCall, ctx context.Context) (any, error) {
		var in In
		if err := decodeStrictly(http.MaxBytesReader(c.w, c.r.Body, limit), &in); err != nil {
			return nil, usage("cannot parse the request's JSON: %v", err)
		}
		return method(c.agent, ctx, in)
	}
}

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

func withID[Out any](method func(api.Agent, context.Context, string) (Out, error)) func(*apiCall, context.Context) (any, error) {
	return func(c *apiCall, ctx context.Context) (any, error) {
		return method(c.agent, ctx, c.to.Node+"/"+c.params.Get(api.ParamSeq))
	}
}

func (c *apiCall) info(ctx context.Context) (any, error) {
	info, err := c.agent.Info(ctx)
	if !c.rights.IsOwner() {
		info = restrictedInfo(info)
	}
	return info, err
}

func (c *apiCall) leave(ctx context.Context) (any, error) {
	if err := c.agent.Leave(ctx); err != nil {
		return nil, err
	}
	return c.agent.OutboxContents(), nil
}

// drain stops draining when the connection closes, so the agent accepts jobs again even if the client is killed.
func (c *apiCall) drain(ctx context.Context) (any, error) {
	return streamLines(c, c.agent.Drain(ctx, c.timeout))
}

func (c *apiCall) members(ctx context.Context) (any, error) {
	members, err := c.agent.Members(ctx)
	if c.gateway != nil {
		return map[string]any{"members": members}, err
	}
	return members, err
}

func (c *apiCall) events(ctx context.Context) (any, error) {
	if c.gateway != nil {
		return nil, streamEvents(ctx, c, c.agent.Events, (*sse).clusterEvent)
	}
	return streamLines(c, c.agent.Events(ctx))
}

func (c *apiCall) providers(ctx context.Context) (any, error) {
	return streamLines(c, c.agent.Providers(ctx, c.params.Get(api.ParamService)))
}

func (c *apiCall) lookup(ctx context.Context) (any, error) {
	return c.agent.Lookup(ctx, c.to.Node, c.params.Get(api.ParamService))
}

// offer withdraws the service when the connection closes, even if the client is killed.
func (c *apiCall) offer(ctx context.Context) (any, error) {
	o := api.Offer{Session: c.params.Get(api.ParamSession), Service: c.params.Get(api.ParamService), Endpoint: c.params.Get(api.ParamEndpoint)}
	o.Shared = c.params.Has(api.ParamShared)
	return streamLines(c, c.agent.Offer(ctx, o))
}

// outboxList streams JSON lines like streamLines, but does not flush after each one, because a list can have millions
// of entries.
func (c *apiCall) outboxList(ctx context.Context) (any, error) {
	c.w.Header().Set("Content-Type", typeStream)
	out := bufio.NewWriterSize(c.w, 32<<10)
	enc := json.NewEncoder(out)
	var last any = api.OutboxEntry{} // marks the list as complete
	for e, err := range c.agent.OutboxList(ctx, c.to.Node, c.dead) {
		if err != nil {
			last = api.StreamEnd{Fault: c.fault(err, false, api.CommandLine)}
			break
		}
		if enc.Encode(e) != nil {
			return nil, nil // the client is gone
		}
	}
	if ctx.Err() != nil {
		last = api.StreamEnd{Fault: api.Stopping("", nil)}
	}
	_ = enc.Encode(last) // these fail only when the client is gone
	_ = out.Flush()
	return nil, nil
}

func (c *apiCall) outboxCounts(ctx context.Context) (any, error) { return c.agent.OutboxCounts(ctx) }

//go:embed openapi.json
var openAPI []byte

func (c *apiCall) openapi(context.Context) (any, error) { return json.RawMessage(openAPI), nil }

func (c *apiCall) recipients(ctx context.Context) (any, error) { return c.agent.Recipients(ctx, c.to) }

func (c *apiCall) identityFeed(ctx context.Context) (any, error) {
	return streamLines(c, c.agent.IdentityFeed(ctx))
}

package server

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strconv"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/jsonlimit"
)

func (c *apiCall) listen(ctx context.Context) (any, error) {
	if c.listener.Slots > api.MaxSlots {
		return nil, usage("a listener can handle at most %d messages concurrently", api.MaxSlots)
	}
	return streamLines(c, c.agent.Listen(ctx, c.listener))
}

func (c *apiCall) answer(ctx context.Context) (any, error) {
	seq, err := strconv.ParseUint(c.params.Get(api.ParamSeq), 10, 64)
	if err != nil {
		return nil, usage("%.40q is not a message sequence number", c.params.Get(api.ParamSeq))
	}
	if err := c.readBody(c.r.Body, 0); err != nil {
		return nil, err
	}
	// Treat an empty body as no result, because this route's clients cannot distinguish the two.
	a := api.Answer{Reply: c.body, NoResult: len(c.body) == 0}
	if c.failed {
		a = api.Answer{Err: cmp.Or(string(c.body[:min(len(c.body), api.MaxReason)]), "failed without a reason")}
		for v := range api.FlaggedVerdicts() {
			if c.params.Has(v.Flag()) {
				a.Verdict = v
			}
		}
	}
	return struct{}{}, c.agent.Answer(ctx, c.params.Get(api.ParamSession), seq, a)
}

// report ignores unknown fields, since a listener may be newer than its agent.
func (c *apiCall) report(ctx context.Context) (any, error) {
	data, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, api.MaxJSON))
	var r api.ListenerReport
	if err == nil {
		err = jsonlimit.Check(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err != nil {
		return nil, usage("cannot parse the listener's report: %v", err)
	}
	return struct{}{}, c.agent.Report(ctx, c.params.Get(api.ParamSession), r)
}

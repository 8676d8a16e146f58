package client

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// Listen attaches a listener and yields its records until ctx ends.
func (c *Client) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	path := api.PathListen
	if opts.Watch {
		path = api.PathWatch // an older agent must reject the call, not count the copies as handled
	} else if len(opts.Groups) > 0 || slices.ContainsFunc(opts.Topics, isLaterPattern) {
		path = api.PathEnter // nor ignore the groups, nor take a star literally
	}
	return c.records(ctx, path, opts)
}

func (c *Client) records(ctx context.Context, path string, opts api.ListenOptions) iter.Seq2[api.Record, error] {
	return streamOf[api.Record](ctx, c, http.MethodGet, path, url.Values{
		api.ParamTopic:  opts.Topics,
		api.ParamGroup:  opts.Groups,
		api.ParamAnswer: {strconv.FormatBool(opts.Answer)},
		api.ParamWatch:  {strconv.FormatBool(opts.Watch)},
		api.ParamPaused: {strconv.FormatBool(opts.Paused)},
		api.ParamSlots:  {strconv.Itoa(opts.Slots)},
		api.ParamLimit:  {strconv.Itoa(opts.Limit)},
	})
}

// Answer acknowledges or fails message seq of a listener.
func (c *Client) Answer(ctx context.Context, session string, seq uint64, a api.Answer) error {
	q, body := url.Values{}, a.Reply
	if a.Err != "" {
		q.Set(api.ParamError, "true")
		body = []byte(a.Err)
	}
	if flag := a.Verdict.Flag(); flag != "" {
		q.Set(flag, "true")
	}
	path := api.PathListen + "/" + url.PathEscape(session) + "/" + strconv.FormatUint(seq, 10)
	return c.call(ctx, "", http.MethodPost, path, q, body, nil)
}

// Report changes the slots and the state of a listener.
func (c *Client) Report(ctx context.Context, session string, r api.ListenerReport) error {
	_, err := postJSON[struct{}](ctx, c, api.PathListen+"/"+url.PathEscape(session), r)
	return err
}

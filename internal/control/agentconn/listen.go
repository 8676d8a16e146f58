package agentconn

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"

	"github.com/parley-mesh/parley/internal/control/api"
)

func (c *Client) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return c.events(ctx, listenPath(opts), opts)
}

func (c *Client) events(ctx context.Context, path string, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return StreamOf[api.ListenerEvent](ctx, c, http.MethodGet, path, url.Values{
		api.ParamTopic:  opts.Topics,
		api.ParamGroup:  opts.Groups,
		api.ParamAnswer: {strconv.FormatBool(opts.Answer)},
		api.ParamWatch:  {strconv.FormatBool(opts.Watch)},
		api.ParamPaused: {strconv.FormatBool(opts.Paused)},
		api.ParamSlots:  {strconv.Itoa(opts.Slots)},
		api.ParamLimit:  {strconv.Itoa(opts.Limit)},
	})
}

func (c *Client) Answer(ctx context.Context, listenerID string, seq uint64, a api.Answer) error {
	q, body := url.Values{}, a.Reply
	if a.Err != "" {
		q.Set(api.ParamError, "true")
		body = []byte(a.Err)
	}
	if flag := a.Verdict.Flag(); flag != "" {
		q.Set(flag, "true")
	}
	path := api.PathListen + "/" + url.PathEscape(listenerID) + "/" + strconv.FormatUint(seq, 10)
	return c.Call(ctx, "", http.MethodPost, path, q, body, nil)
}

func (c *Client) Report(ctx context.Context, listenerID string, r api.ListenerReport) error {
	_, err := PostJSON[struct{}](ctx, c, api.PathListen+"/"+url.PathEscape(listenerID), r)
	return err
}

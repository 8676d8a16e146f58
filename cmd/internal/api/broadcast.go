package api

import (
	"context"
	"net/http"
	"net/url"
)

// A broadcast to a group has its own path at the control socket: an older agent would ignore the
// parameter and send to all nodes.
const (
	pathBroadcastTo = pathBroadcast + "/group"
	pathRecipients  = "/v1/recipients"
	paramTo         = "to"
)

// Recipients are the nodes that something for all members of a group has to reach.
type Recipients struct {
	Alive     []string           `json:"alive"`               // sorted
	Unreached map[string]Failure `json:"unreached,omitempty"` // members that have failed or just left
}

// BroadcastTo sends to all members of a group.
func (c *Client) BroadcastTo(ctx context.Context, group, topic string, body []byte) (r Receipt, err error) {
	err = c.call(ctx, Unknown, http.MethodPost, pathBroadcastTo, url.Values{paramTo: {group}, paramTopic: {topic}}, body, &r)
	return r, err
}

// Recipients lists the members of the group to.Node.
func (c *Client) Recipients(ctx context.Context, to Target) (r Recipients, err error) {
	err = c.call(ctx, NotDelivered, http.MethodGet, pathRecipients, to.query(), nil, &r)
	return r, err
}

func (c *call) recipients(ctx context.Context) (any, error) { return c.agent.Recipients(ctx, c.to) }

// sendBroadcast makes the broadcast that a describes.
func (a *args) sendBroadcast(ctx context.Context, m Mail, body []byte) (Receipt, error) {
	if a.group != "" {
		return m.BroadcastTo(ctx, a.group, a.to.Topic, body)
	}
	return m.Broadcast(ctx, a.to.Topic, a.reliable, body)
}

package agent

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/replicated/sharedoutbox"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// diskOutbox implements sharedoutbox.Store for an outbox on this node's disk: the local outbox, or a shared one that
// this node hosts.
type diskOutbox struct {
	agent *Agent
	box   *outbox.Outbox
}

func (d diskOutbox) Put(ctx context.Context, m sharedoutbox.Message, body []byte, extra wiring.PutOptions) (string, error) {
	options := outbox.Options{TTL: m.TTL, Key: m.Key, Once: m.Once, Result: m.Result, At: m.Start(), Attempts: m.Attempts}
	id, err := friend.Of(d.box).Put(ctx, m.To, m.Topic, body, options, extra)
	if err != nil {
		return "", putFault(ctx, m.To, err)
	}
	return id.String(), nil
}

func (d diskOutbox) Show(ctx context.Context, text string) (api.OutboxEntry, error) {
	id, err := parseMessageID(text)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	e, err := d.box.Show(id)
	if err != nil {
		return api.OutboxEntry{}, d.messageFault(ctx, "cannot be shown", id, err)
	}
	out := d.entry(&e, map[string]string{})
	out.Content = e.Body
	return out, nil
}

func (d diskOutbox) Remove(ctx context.Context, text string) (api.OutboxEntry, error) {
	id, err := parseMessageID(text)
	if err != nil {
		return api.OutboxEntry{}, err
	}
	e, err := d.box.Remove(ctx, id)
	if err != nil {
		return api.OutboxEntry{}, d.messageFault(ctx, "was not removed", id, err)
	}
	return d.entry(&e, map[string]string{}), nil
}

func (d diskOutbox) Retry(ctx context.Context, text string) (string, error) {
	id, err := parseMessageID(text)
	if err != nil {
		return "", err
	}
	newID, err := d.box.Retry(ctx, id)
	if err != nil {
		return "", d.messageFault(ctx, "was not retried", id, err)
	}
	return newID.String(), nil
}

func parseMessageID(text string) (outbox.ID, error) {
	id, err := outbox.ParseID(text)
	if err != nil {
		return id, api.NewFault(api.CodeUsage, "", display.Word(text)+" is not a message ID; use NODE/NUMBER, such as node2/17", err)
	}
	return id, nil
}

package queries

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	pollInterval   = 250 * time.Millisecond
	minPollTimeout = 5 * time.Second // keeps a short request timeout from failing a slow poll
)

var errNoRecord = errors.New("it has no record of the handler, perhaps because it has restarted or lost its listener")

// CheckHeaders returns an error if h has no room for the ID of a query, without which a timeout would stop the handlers.
func CheckHeaders(h codec.Headers) error {
	if err := friend.Copy(h).Rejected; err != nil {
		return err
	}
	if id, marked := NewID(h); marked.Get(protocol.HeaderQuery) != id {
		return errors.New("its headers leave no room for the one that marks a query; use fewer or shorter headers")
	}
	return nil
}

// NewID returns an ID for a query, and h with that ID added as protocol.HeaderQuery. h must pass CheckHeaders.
func NewID(h codec.Headers) (id string, marked codec.Headers) {
	id = rand.Text()
	h.Set(protocol.HeaderQuery, id)
	return id, h
}

// AwaitFinished polls a node until the handler that a query started there has finished. poll must send the query's ID
// to protocol.TopicQuery. The result is protocol.QuerySucceeded or protocol.QueryFailed. An error explains why
// completion cannot be confirmed.
func AwaitFinished(ctx context.Context, timeout time.Duration, poll func(context.Context) ([]byte, error)) (string, error) {
	for {
		pollCtx, cancel := context.WithTimeout(ctx, max(timeout, minPollTimeout))
		state, err := poll(pollCtx)
		cancel()
		switch {
		case err != nil:
			return "", err
		case string(state) == protocol.QuerySucceeded, string(state) == protocol.QueryFailed:
			return string(state), nil
		case string(state) != protocol.QueryRunning:
			return "", errNoRecord
		case !await.Sleep(ctx, pollInterval):
			return "", context.Cause(ctx)
		}
	}
}

package cli

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
)

// loneAgent lists no member, and fails each ping.
type loneAgent struct {
	client.Cluster
	pingErr error
}

func (loneAgent) Members(context.Context) ([]api.Member, error) { return nil, nil }

func (a loneAgent) Ping(context.Context, api.SendOptions) (api.Pong, error) {
	return api.Pong{}, a.pingErr
}

func TestAddrDeniesANodeOnlyIfTheAgentDoes(t *testing.T) {
	for _, want := range []*api.Fault{{Code: api.CodeTimeout}, {Code: api.CodeUnreachable}, {Code: api.CodeUnknownNode}} {
		_, err := findMemberAfterJoin(t.Context(), loneAgent{pingErr: want}, "b")
		if got, ok := errors.AsType[*api.Fault](err); !ok || got.Code != want.Code {
			t.Errorf("after a ping with %v: %v", want.Code, err)
		}
	}
}

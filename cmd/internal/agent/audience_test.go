package agent

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestStoppedAgentRefusesAQuery(t *testing.T) {
	t.Parallel()
	a := startAgentWith(t, Config{})
	if err := a.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	audience, err := a.Audience(t.Context(), api.SendOptions{})
	if f, ok := errors.AsType[*api.Fault](err); !ok || f.Code != api.CodeUnreachable || f.Outcome != api.NotDelivered {
		t.Errorf("got %+v, %v; want agent_unreachable and NOT DELIVERED", audience, err)
	}
}

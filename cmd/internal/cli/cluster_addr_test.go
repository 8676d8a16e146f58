package cli

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
)

func TestFindEndpoint(t *testing.T) {
	m := api.Member{Name: "node1", Services: map[string]string{
		"rep/rep": "tcp://a:1", "pull/pull": "tcp://a:2", "unicast-rep": "tcp://a:3",
		"prices/pub": "tcp://a:4", "jobs/rep": "tcp://a:5", "jobs/pull": "tcp://a:6", "http/admin": "tcp://a:7", "pub/rep": "tcp://a:8",
	}}
	var order []string
	for _, e := range endpoints(m) {
		order = append(order, e.Name)
	}
	if got, want := strings.Join(order, " "), "pull rep jobs/pull jobs/rep prices/pub pub/rep http/admin unicast-rep"; got != want {
		t.Errorf("the order is %s, want %s", got, want)
	}
	for name, want := range map[string]string{
		"rep": "tcp://a:1", "rep/rep": "tcp://a:1", "pull": "tcp://a:2", "prices": "tcp://a:4", "prices/pub": "tcp://a:4",
		"jobs/rep": "tcp://a:5", "jobs/pull": "tcp://a:6", "unicast-rep": "tcp://a:3", "http/admin": "tcp://a:7", "pub": "tcp://a:8",
	} {
		if e, err := findEndpoint(m, name); err != nil || e.URL != want {
			t.Errorf("%s is at %s, %v; want %s", name, e.URL, err, want)
		}
	}
	for name, word := range map[string]string{
		"jobs": "jobs/pull, jobs/rep", "price/pub": "did you mean prices/pub", "http": "does not offer", "": "does not offer", "prices/sub": "prices/pub",
	} {
		if e, err := findEndpoint(m, name); err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%s is at %s, %v; want an error with %q", name, e.URL, err, word)
		}
	}
}

// A stale service list proves neither a service's address nor its absence.
func TestFindEndpointInStaleServices(t *testing.T) {
	m := api.Member{Name: "node1", Stale: true, Services: map[string]string{"rep/rep": "tcp://a:1", "prices/pub": "tcp://a:4"}}
	if e, err := findEndpoint(m, "rep"); err != nil || e.URL != "tcp://a:1" {
		t.Errorf("got %s, %v; want tcp://a:1", e.URL, err)
	}
	for _, name := range []string{"prices", "jobs"} {
		e, err := findEndpoint(m, name)
		if f, ok := errors.AsType[*api.Fault](err); !ok || f.Code != api.CodeNoReply {
			t.Errorf("%s: got %s, %v; want CodeNoReply", name, e.URL, err)
		}
	}
}

// loneAgent lists no member, and fails each ping.
type loneAgent struct {
	admin.Cluster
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
			t.Errorf("after a ping that failed with %v: got %v, want the same code", want.Code, err)
		}
	}
}

package agentconn

import (
	"errors"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

func TestOutcomeDependsOnWhetherTheAgentReadTheBody(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("unix", filepath.Join(sockettest.ShortDir(t), "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get(api.ParamNode) == "reads" {
			_, _ = io.Copy(io.Discard, r.Body)
		}
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_ = conn.Close()
		}
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()

	c := New(l.Addr().String())
	defer c.Close()
	for node, want := range map[string]string{"reads": api.Unknown, "ends": api.NotDelivered} {
		for _, body := range []string{"", "x"} {
			_, err := c.Deliver(t.Context(), api.Delivery{Kind: api.KindSend, Node: node, Body: []byte(body)})
			if f, ok := errors.AsType[*api.Fault](err); !ok || f.Outcome != want {
				t.Errorf("an agent that %s, body %q: got %v, want %s", node, body, err, want)
			}
		}
	}
}

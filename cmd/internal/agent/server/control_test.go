package server

import (
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestOlderAgentRejectsWatch(t *testing.T) {
	all := routes
	t.Cleanup(func() { routes = all })
	routes = slices.DeleteFunc(slices.Clone(all), func(rt route) bool { return rt.local != api.PathListen })
	s, err := socket.Listen(socket.PathIn(sockettest.ShortDir(t), "a"))
	if err != nil {
		t.Fatal(err)
	}
	defer Serve(s, &apitest.Scripted{}, slog.New(slog.DiscardHandler)).Close()
	c := admin.New(s.Path)
	defer c.Close()
	for _, err := range c.Listen(t.Context(), api.ListenOptions{Watch: true}) {
		if err == nil || !strings.Contains(err.Error(), "a different version") {
			t.Errorf("got %v, want a version mismatch error", err)
		}
	}
}

func TestServerRestoresItsSocket(t *testing.T) {
	s, err := socket.Listen(socket.PathIn(sockettest.ShortDir(t), "a"))
	if err != nil {
		t.Fatal(err)
	}
	lim := defaultLimits()
	lim.restore = time.Millisecond
	defer serveSocket(s, &apitest.Scripted{}, slog.New(slog.DiscardHandler), lim).Close()
	if err := os.Remove(s.Path); err != nil {
		t.Fatal(err)
	}
	c := admin.New(s.Path)
	defer c.Close()
	testwait.For(t, "the agent answers again", func() bool {
		_, err := c.Info(t.Context())
		return err == nil
	})
}

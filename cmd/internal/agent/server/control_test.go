package server

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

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

package sp

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A TLS peer that reads nothing and requests a key update must not block Shutdown.
func TestShutdownWithNonReadingTLSPeer(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	cfg := Config{TLS: conntest.SelfSigned(t), Logger: slog.New(slog.DiscardHandler)}
	ends := map[string]func() (*Socket, error){
		"pull": func() (*Socket, error) {
			p, err := ListenPuller("tls+tcp://127.0.0.1:0", func(context.Context, Inbound) {}, cfg)
			return p.Socket, err
		},
		"rep": func() (*Socket, error) {
			r, err := ListenReplier("tls+tcp://127.0.0.1:0", func(context.Context, Inbound) []byte { return nil }, cfg)
			return r.Socket, err
		},
	}
	for role, listen := range ends {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			s, err := listen()
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			protocol := wire.Push.Self
			if role == "rep" {
				protocol = wire.Req.Self
			}
			there, err := net.Dial("tcp", strings.TrimPrefix(s.URL(), "tls+tcp://"))
			if err != nil {
				t.Fatal(err)
			}
			defer there.Close()
			theirs, out := conntest.RawClient(t, func(cfg *tls.Config) *tls.Conn { return tls.Client(there, cfg) })
			hello := wire.Header(protocol)
			if _, err := there.Write(out.Record(conntest.IsData, hello[:]...)); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(theirs, hello[:]); err != nil {
				t.Fatal(err)
			}
			testwait.For(t, "it is connected", func() bool { return len(s.snapshot()) > 0 })
			link := s.snapshot()[0]
			conntest.Fill(t, stream.Underlying(link.pipe.conn))
			go func() {
				for !private[atomic.Bool](link.pipe.conn, "under", "mayBlock").Load() { // until the socket starts to close
					time.Sleep(time.Millisecond)
				}
				_, _ = there.Write(out.Update())
			}()
			ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
			defer cancel()
			if err := s.Shutdown(ctx); err != nil {
				t.Error(err)
			}
		})
	}
}

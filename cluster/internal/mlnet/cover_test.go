package mlnet

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

var homeAt = netip.MustParseAddrPort("10.0.0.1:443")

// withObserver runs test with a transport that wraps its preambles in TLS, and a process at homeAt.
func withObserver(t *testing.T, test func(t *testing.T, observer *Transport, home *simnet.Process)) {
	synctest.Test(t, func(t *testing.T) {
		n := simnet.New(1)
		home := n.Start(homeAt.Addr())
		defer home.Kill()
		test(t, &Transport{Security: certified(t), Observer: true, Leaf: new(atomic.Bool), Network: n.Start(homeAt.Addr().Next())}, home)
	})
}

func TestCoverAllowsOnlyAPreamble(t *testing.T) {
	withObserver(t, func(t *testing.T, observer *Transport, host *simnet.Process) {
		rejected := make(chan error, 1)
		home, err := Listen(homeAt, Config{
			Security: certified(t), Network: host, Log: slog.New(slog.DiscardHandler),
			OnReject: func(_ net.Addr, err error) { rejected <- err },
			OnPreamble: func(_ context.Context, conn net.Conn, _ byte, body []byte) {
				_, _ = conn.Write(body)
				conn.Close()
			},
		})
		must(t, err)
		home.Start()
		defer home.Shutdown()
		answerTo := func(request []byte) string {
			conn, err := observer.DialForPreamble(t.Context(), homeAt, false)
			must(t, err)
			_, _ = conn.Write(request)
			host.Stall(time.Second) // so the home reads the request together with the end of the handshake
			answer, _ := io.ReadAll(conn)
			return string(answer)
		}
		if got := answerTo(wire.Preamble(wire.PreamblePort, []byte("body"))); got != "body" {
			t.Fatalf("the preamble arrived as %q, want body", got)
		}
		answerTo(wire.ControlOpening(""))
		if err := <-rejected; !errors.Is(err, errAfterCover) {
			t.Errorf("gossip after a cover handshake: got %v, want errAfterCover", err)
		}
	})
}

func FuzzRecordConn(f *testing.F) {
	fuzzing.Add(f, []byte("a record"), []byte("what follows"))
	f.Fuzz(func(t *testing.T, body, rest []byte) {
		record := append([]byte{wire.KindTLS, 3, 3}, wire.Sized(body[:min(len(body), 1<<14)])...)
		conn := &recordConn{Conn: &rewoundConn{read: append(record, rest...)}, bounded: true}
		if n, err := io.ReadAtLeast(conn, make([]byte, len(record)+len(rest)), len(record)); n != len(record) {
			t.Errorf("read %d bytes of a record of %d: %v", n, len(record), err)
		}
	})
}

package tunnel

import (
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/netconn"
)

func TestLastBytesWaitForAReaderThatPauses(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const linger = 10 * time.Millisecond
	node, err := parley.Start(parley.Config{
		Name: "a", Cluster: cluster.Config{Bind: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)},
		Net: netconn.Config{Linger: linger},
	})
	must(err)
	defer node.Close()
	must(node.Join(t.Context()))
	l, err := node.Listen("dump")
	must(err)
	reader, err := node.Dial(t.Context(), "a", "dump")
	must(err)
	must(reader.(*netconn.Conn).CloseWrite())
	accepted, err := l.Accept()
	must(err)

	accepted.SetWriteDeadline(time.Now().Add(5 * linger))
	sent, _ := accepted.Write(make([]byte, 32<<20)) // as much as the sockets hold
	accepted.SetWriteDeadline(time.Time{})
	program, end := programAndEnd(t)
	program.Close()
	startJoin(t, end, Remote(accepted))
	time.Sleep(20 * linger)
	if got, err := io.Copy(io.Discard, reader); int(got) != sent || err != nil {
		t.Errorf("read %d bytes, want %d: %v", got, sent, err)
	}
}

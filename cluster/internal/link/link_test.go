package link

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// serve feeds input to a link whose calls never finish, and returns why the link closed.
func serve(t *testing.T, input []byte) (err error) {
	synctest.Test(t, func(t *testing.T) {
		dialer, listener := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, dialer) }()
		go func() {
			_, _ = dialer.Write(input)
			_ = dialer.Close()
		}()
		ctx, cancel := context.WithCancel(t.Context())
		conn := control.New(listener, func() { cancel(); _ = listener.Close() }, HeartbeatInterval, 0)
		var s Server
		err = s.Serve(ctx, conn, "peer", func(ctx context.Context, _ []byte) (wirefmt.Status, []byte) {
			<-ctx.Done()
			return wirefmt.StatusOK, nil
		})
		if len(s.used) > 0 {
			t.Errorf("the closed link still uses %v", s.used)
		}
	})
	return err
}

func TestPeerCannotExceedItsQuota(t *testing.T) {
	var calls, parts []byte
	for id := range uint64(quota / callCost) {
		calls = control.AppendFrame(calls, wire.FrameCall, wire.CallPart{ID: id}.Head())
	}
	for range quota / (128 << 10) {
		parts = control.AppendFrame(parts, wire.FrameCallPart, wire.CallPart{}.Head(), make([]byte, 128<<10))
	}
	for name, input := range map[string][]byte{"unanswered calls": calls, "endless request": parts} {
		if err := serve(t, input); !errors.Is(err, errQuota) {
			t.Errorf("%s: got %v, want %v", name, err, errQuota)
		}
	}
}

func FuzzServe(f *testing.F) {
	head := wire.CallPart{ID: 1, Tag: 5}.Head()
	input := control.AppendFrame(nil, wire.FrameCallPart, head, []byte("he"))
	input = control.AppendFrame(input, wire.FrameCall, head, []byte("llo"))
	fuzzing.Add(f, control.AppendFrame(input, wire.FrameCancel, head))
	fuzzing.Add(f, wire.LinkHello{From: wire.Instance{Name: "a", ID: 1}, To: wire.Instance{Name: "b", ID: 2}}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if hello, err := wire.ParseLinkHello(b); err == nil && codec.ValidName(hello.From.Name) != nil {
			t.Errorf("accepted %+v", hello)
		}
		if serve(t, b) == nil {
			t.Error("Serve returned without a cause")
		}
	})
}

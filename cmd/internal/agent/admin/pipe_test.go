package admin_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestPipe(t *testing.T) {
	a := &apitest.Scripted{}
	c := serve(t, a)
	to := api.SendOptions{Node: "n2", Topic: "x y", Wait: true}
	body := strings.Repeat("0123456789abcdef", 64<<10)
	var out bytes.Buffer
	node := ""
	err := c.Pipe(t.Context(), to, time.Minute, io.NopCloser(strings.NewReader(body)), &out, func(n string) { node = n })
	if err != nil || node != "n2" || out.String() != "to n2 on x y: "+body || a.Asked != fmt.Sprintf("pipe %+v 1m0s", to) {
		t.Errorf("got %v, node %s, %d bytes, call %s; want the body echoed by n2", err, node, out.Len(), a.Asked)
	}

	// A fault arrives intact both before and after the pipe has opened.
	a.Err = api.NewFault(api.CodeNoListener, "", "nobody there \u00fc", nil)
	for _, node := range []string{"nobody", "n2"} {
		err := c.Pipe(t.Context(), api.SendOptions{Node: node}, time.Minute, io.NopCloser(strings.NewReader("")), io.Discard, func(string) {})
		if f, ok := err.(*api.Fault); !ok || f.Code != api.CodeNoListener || f.Message != "nobody there \u00fc" || f.Exit != 7 {
			t.Errorf("to %s: got %v, want the scripted fault", node, err)
		}
	}
	a.Err = nil

	// A cancelled caller does not wait for its input to reach EOF.
	ctx, cancel := context.WithCancel(t.Context())
	in, feed := io.Pipe()
	defer feed.Close()
	err = c.Pipe(ctx, to, time.Minute, in, io.Discard, func(string) { cancel() })
	if f, ok := err.(*api.Fault); !ok || f.Code != api.CodeCanceled {
		t.Errorf("after cancellation: got %v, want CodeCanceled", err)
	}
}

// failingPipe is a fake agent that fails a pipe while the caller is still writing.
type failingPipe struct{ apitest.Scripted }

func (a *failingPipe) Pipe(_ context.Context, _ api.SendOptions, _ time.Duration, in io.ReadCloser, _ io.Writer, begun func(string)) error {
	begun("n2")
	_, _ = io.CopyN(io.Discard, in, 1<<20)
	_ = in.Close()
	return api.NewFault(api.CodeHandlerFailed, "", "no space left", nil)
}

func TestPipeFaultArrivesWhileCallerIsWriting(t *testing.T) {
	c := serve(t, &failingPipe{})
	for range testwait.Size(40, 200) {
		err := c.Pipe(t.Context(), api.SendOptions{Node: "n2"}, time.Minute, io.NopCloser(endless{}), io.Discard, func(string) {})
		if f, ok := err.(*api.Fault); !ok || f.Code != api.CodeHandlerFailed {
			t.Fatal(err)
		}
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

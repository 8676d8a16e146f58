package demo

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestRun(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	var out bytes.Buffer
	if err := Run(t.Context(), Options{Out: &out, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))}); err != nil {
		t.Fatalf("%v\n%s", err, out.Bytes())
	}
	for _, title := range []string{"members", "send", "request", "broadcast", "typo", "crash", "goodbye"} {
		if !bytes.Contains(out.Bytes(), []byte("ok  "+title)) {
			t.Errorf("no line for %s:\n%s", title, out.Bytes())
		}
	}
	if !bytes.Contains(out.Bytes(), []byte("unknown node")) {
		t.Errorf("the typo's error is not shown:\n%s", out.Bytes())
	}
}

// Ctrl-C makes the demo return an error and close its nodes.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	out := &cancelAfter{cancel: cancel, text: []byte("ok  send")}
	if err := Run(ctx, Options{Out: out, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))}); err == nil {
		t.Fatal("an interrupted demo reported success")
	}
}

// cancelAfter is a writer that calls cancel when text is written.
type cancelAfter struct {
	cancel func()
	text   []byte
}

func (c *cancelAfter) Write(p []byte) (int, error) {
	if bytes.Contains(p, c.text) {
		c.cancel()
	}
	return len(p), nil
}

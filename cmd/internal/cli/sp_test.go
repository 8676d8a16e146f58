package cli

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// onListening is a writer that calls itself with the address when "parley sp" prints "listening at". The command is
// blocked during the call.
type onListening func(url string)

func (f onListening) Write(p []byte) (int, error) {
	if url, ok := strings.CutPrefix(string(p), "listening at "); ok {
		f(strings.TrimSpace(url))
	}
	return len(p), nil
}

func TestCountIncludesAMessageAtTheStart(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	ask := onListening(func(url string) {
		args := strings.Fields("parley sp req --data question --dial " + url)
		if code := Run(ctx, args, Streams{Stdout: io.Discard, Stderr: io.Discard}); code != 0 {
			t.Errorf("req exited with %d, want 0", code)
		}
	})
	args := strings.Fields("parley sp rep --listen tcp://127.0.0.1:0 --count 1 --data answer")
	if code := Run(ctx, args, Streams{Stdout: io.Discard, Stderr: ask}); code != 0 {
		t.Errorf("rep exited with %d, want 0", code)
	}
}

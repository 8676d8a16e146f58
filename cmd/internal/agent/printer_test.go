package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
)

func linesTo(w io.Writer) func(api.Message) error {
	return func(m api.Message) error {
		_, err := fmt.Fprintln(w, m.Line(api.MaxMessage))
		return err
	}
}

func TestPrinter(t *testing.T) {
	var out bytes.Buffer
	p := newPrinter(linesTo(&out), slog.New(slog.DiscardHandler))
	for range 2 {
		if err := p.print(t.Context(), api.Message{Kind: "send", From: "n", Topic: "t", Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	p.close()
	if got := strings.Count(out.String(), "send from n t 1B \"x\"\n"); got != 2 {
		t.Errorf("printed %q, want the message twice", out.String())
	}
	if err := p.print(t.Context(), api.Message{}); !errors.Is(err, hub.ErrStopping) {
		t.Errorf("after close: got %v, want ErrStopping", err)
	}
}

// A suspended terminal must not block a caller beyond its deadline.
func TestPrinterBlocked(t *testing.T) {
	r, w := io.Pipe()
	p := newPrinter(linesTo(w), slog.New(slog.DiscardHandler))
	for range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		if err := p.print(ctx, api.Message{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want DeadlineExceeded", err)
		}
		cancel()
	}
	r.Close() // the blocked write fails
	p.close()
}

func TestPrinterFailing(t *testing.T) {
	r, w := io.Pipe()
	r.Close()
	p := newPrinter(linesTo(w), slog.New(slog.DiscardHandler))
	defer p.close()
	if err := p.print(t.Context(), api.Message{}); err == nil || !strings.Contains(err.Error(), "could not print") {
		t.Errorf("got %v, want a print error", err)
	}
}

func TestSnakeCase(t *testing.T) {
	for in, want := range map[string]string{
		"Alive": "alive", "MetadataBytes": "metadata_bytes", "MaxMessageKB": "max_message_kb", "URL": "url", "SPPipes": "sp_pipes",
	} {
		if got := snakeCase(in); got != want {
			t.Errorf("snakeCase(%s) = %s, want %s", in, got, want)
		}
	}
}

func TestSnake(t *testing.T) {
	type peer struct {
		Node  string
		Since time.Time
	}
	got, err := json.Marshal(snake(struct {
		InFlight int
		Peers    []peer
	}{3, []peer{{"node2", time.Time{}}, {"node3", time.Unix(0, 0).UTC()}}}))
	want := `{"in_flight":3,"peers":[{"node":"node2","since":null},{"node":"node3","since":"1970-01-01T00:00:00Z"}]}`
	if err != nil || string(got) != want {
		t.Errorf("%s, %v, want %s", got, err, want)
	}
}

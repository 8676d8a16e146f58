//go:build integration && unix

// Package goclient runs the recipes of docs/clients/go.md for testing and tracing.
package goclient

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// installParley puts the parley command on the PATH.
func installParley(t *testing.T) {
	dir := t.TempDir()
	check(os.Symlink(harness.Build(t), filepath.Join(dir, "parley")))
	t.Setenv("PATH", dir)
}

func price(_ context.Context, m client.Message) ([]byte, error) {
	return fmt.Appendf(nil, "%s costs 7.20", m.Body), nil
}

func TestPrice(t *testing.T) {
	reply, err := price(t.Context(), client.Message{Topic: "price", Body: []byte("tea")})
	if err != nil || string(reply) != "tea costs 7.20" {
		t.Errorf("price returned %q, %v", reply, err)
	}
}

func startAgent(t *testing.T) *client.Client {
	dir, err := os.MkdirTemp("", "parley") // t.TempDir can be too long for a socket
	check(err)
	socket := filepath.Join(dir, "test.sock")
	agent := exec.CommandContext(t.Context(), "parley", "agent", "--name", "test", "--cluster", rand.Text(),
		"--bind", "127.0.0.1:0", "--data-dir", filepath.Join(dir, "data"), "--socket", socket)
	check(agent.Start())

	c, err := client.New(client.Config{Socket: socket, Timeout: time.Minute})
	check(err)
	t.Cleanup(func() {
		_ = c.Close()
		_ = agent.Wait() // the test's context has killed it
		_ = os.RemoveAll(dir)
	})
	return c
}

func TestPriceAsJob(t *testing.T) {
	installParley(t)
	c := startAgent(t)
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	_, err := c.Listen(ctx, "price", price, client.InGroup("@pricing"))
	check(err)
	id, err := c.Put(ctx, "@pricing", "price", []byte("tea"), client.KeepResult())
	check(err)
	if result, err := c.JobResult(ctx, id); string(result) != "tea costs 7.20" {
		t.Errorf("the result is %q: %v", result, err)
	}
}

func TestTraceContext(t *testing.T) {
	installParley(t)
	c := startAgent(t)
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	defer cancel()
	continued := make(chan string, 1)
	continueTrace := func(ctx context.Context, traceparent string) context.Context {
		continued <- traceparent
		return ctx
	}

	_, err := c.Listen(ctx, "price", func(ctx context.Context, m client.Message) ([]byte, error) {
		return price(continueTrace(ctx, m.Headers["traceparent"]), m)
	}, client.InGroup("@pricing"))
	check(err)

	traceparent := "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01" // of the current span
	_, err = c.Put(ctx, "@pricing", "price", []byte("tea"), client.Header("traceparent", traceparent))
	check(err)

	if got := testwait.Receive(t, "the handler runs", continued); got != traceparent {
		t.Errorf("the handler received the trace context %q", got)
	}
	_, err = c.Put(ctx, "@pricing", "price", nil, client.Header("baggage", strings.Repeat("x", 8<<10)))
	if !errors.Is(err, client.ErrNotDelivered) {
		t.Errorf("Put with headers over 8 KiB returned %v, want ErrNotDelivered", err)
	}
}

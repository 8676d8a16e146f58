package main

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"os"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/outbox"
)

// outboxPeer is our own package outbox: a message is acknowledged when it is on disk,
// synced. Its receiver is not there, so nothing is delivered meanwhile.
type outboxPeer struct{}

func (outboxPeer) receive(task, *sink) (string, error) { return "", nil }

func (outboxPeer) connect(task) (sender, error) {
	dir, err := os.MkdirTemp("", "outbox")
	if err != nil {
		return nil, err
	}
	o, err := outbox.Open(dir, nobody{}, nobody{}, outbox.Config{MaxBytes: 1 << 40, Logger: slog.New(slog.DiscardHandler)})
	return outboxSender{o}, err
}

type outboxSender struct{ *outbox.Outbox }

func (s outboxSender) caller() (roundTrip, error) {
	return func(body []byte) ([]byte, error) { return body, s.push(body) }, nil
}

func (s outboxSender) push(body []byte) error {
	_, err := s.Put(context.Background(), "receiver", "bench", body, outbox.Options{})
	return err
}

func (outboxSender) flush() error { return nil }
func (s outboxSender) close()     { s.Outbox.Close() }

// nobody is a cluster of one node.
type nobody struct{}

func (nobody) Name() string { return "sender" }

func (nobody) Providers(ctx context.Context, _ string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) { <-ctx.Done() }
}

func (nobody) RequestReserved(context.Context, string, string, []byte) ([]byte, error) {
	return nil, errors.New("nobody is there")
}

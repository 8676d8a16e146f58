package main

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/parley-mesh/parley/bench/internal/natsd"
)

// jetstreamPeer is NATS JetStream: a stream with file storage and one replica, by a server
// in a process of its own that syncs each message before it acknowledges it. Nobody
// consumes them meanwhile.
type jetstreamPeer struct{}

func (jetstreamPeer) help(task) (string, error) {
	dir, err := os.MkdirTemp("", "jetstream")
	if err != nil {
		return "", err
	}
	return natsd.Start(server.Options{JetStream: true, StoreDir: dir, SyncAlways: true})
}

// receive makes the stream.
func (jetstreamPeer) receive(t task, _ *sink) (string, error) {
	nc, err := nats.Connect(t.helper)
	if err != nil {
		return "", err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return "", err
	}
	_, err = js.CreateStream(context.Background(), jetstream.StreamConfig{
		Name: natsSubject, Subjects: []string{natsSubject}, Storage: jetstream.FileStorage, Replicas: 1})
	return t.helper, err
}

func (jetstreamPeer) connect(t task) (sender, error) {
	nc, err := nats.Connect(t.helper)
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(nc)
	return jetstreamSender{nc, js}, err
}

type jetstreamSender struct {
	nc *nats.Conn
	js jetstream.JetStream
}

func (jetstreamSender) caller() (roundTrip, error) { return nil, errors.ErrUnsupported }

func (s jetstreamSender) push(body []byte) error {
	_, err := s.js.PublishAsync(natsSubject, body, jetstream.WithStallWait(patience)) // when 4,000 are not acknowledged
	return err
}

func (s jetstreamSender) flush() error {
	select {
	case <-s.js.PublishAsyncComplete():
		return nil
	case <-time.After(patience):
		return errors.New("not all is acknowledged")
	}
}

func (s jetstreamSender) close() { s.nc.Close() }

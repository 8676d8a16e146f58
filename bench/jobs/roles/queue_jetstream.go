package roles

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// jetStreamQueue is a work queue with a durable pull consumer. The worker does not wait for its acknowledgments.
type jetStreamQueue struct {
	client    jetstream.JetStream
	stream    jetstream.Stream
	consuming jetstream.ConsumeContext
}

func connectJetStream(config Config) *jetStreamQueue {
	conn := rig.Must(nats.Connect(config.Addr))
	return &jetStreamQueue{client: rig.Must(jetstream.New(conn, jetstream.WithDefaultTimeout(timeout)))}
}

func (q *jetStreamQueue) create() {
	ctx := context.Background()
	config := jetstream.StreamConfig{Name: topic, Retention: jetstream.WorkQueuePolicy, Storage: jetstream.FileStorage}
	q.stream = rig.Must(q.client.CreateStream(ctx, config))
	rig.Must(q.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: group}))
}

func (q *jetStreamQueue) put(body []byte) error {
	_, err := q.client.Publish(context.Background(), topic, body)
	return err
}

func (q *jetStreamQueue) isEmpty() bool {
	return rig.Must(q.stream.Info(context.Background())).State.Msgs == 0
}

func (q *jetStreamQueue) take(_, slots int, handle func([]byte)) {
	if q.consuming != nil {
		return
	}
	handlers := newPool(slots)
	receive := func(m jetstream.Msg) {
		handlers.run(func() {
			handle(m.Data())
			rig.Check(m.Ack())
		})
	}
	consumer := rig.Must(q.client.Consumer(context.Background(), topic, group))
	q.consuming = rig.Must(consumer.Consume(receive, jetstream.PullMaxMessages(prefetch)))
}

func (q *jetStreamQueue) leave() {
	closed := q.consuming.Closed()
	q.consuming.Drain()
	<-closed
	q.consuming = nil
}

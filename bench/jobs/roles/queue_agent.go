package roles

import (
	"context"
	"os/exec"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

// agentQueue is a group and the outbox that an agent uses, which is local or shared.
type agentQueue struct {
	config   Config
	client   *client.Client
	listener *client.Listener
}

func connectAgent(config Config) *agentQueue {
	return &agentQueue{config: config, client: rig.Must(client.New(client.Config{Socket: config.Addr, Timeout: timeout}))}
}

func (q *agentQueue) create() {}

func (q *agentQueue) put(body []byte) error {
	_, err := q.client.Put(context.Background(), "@"+group, topic, body)
	return err
}

func (q *agentQueue) isEmpty() bool {
	return rig.Run(exec.Command(q.config.Program, "outbox", "ls", "--json", "--socket", q.config.Addr)) == ""
}

func (q *agentQueue) take(_, slots int, handle func([]byte)) {
	if q.listener != nil {
		return
	}
	handler := func(_ context.Context, m client.Message) ([]byte, error) {
		handle(m.Body)
		return nil, nil
	}
	q.listener = rig.Must(q.client.Listen(context.Background(), topic, handler, client.InGroup("@"+group), client.Slots(slots)))
}

func (q *agentQueue) leave() {
	rig.Check(q.listener.Shutdown(context.Background()))
	q.listener = nil
}

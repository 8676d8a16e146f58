package pubsub

import "github.com/parley-mesh/parley/internal/protocol/wirefmt"

// Register serves the first interest fetch of a publishing leaf that is not in this node's member list.
func (t *Topics) Register(name string, id uint64) error {
	_, err := t.interest.serveFetch(instance{name, id}, wirefmt.TopicCall{Op: wirefmt.TopicFetchChanges, Number: fetchesSelectively})
	return err
}

package wiring

import "context"

// A Pipeline sends ordered requests to one instance of a node, without waiting for each reply. Package unicast
// documents its methods.
type Pipeline interface {
	Instance() uint64
	InFlight() int
	HasRoom() bool
	Window() int
	BatchSize() int
	AwaitLink(ctx context.Context, size int)
	Send(ctx context.Context, body []byte) error
	SendAlone(ctx context.Context, body []byte) error
	Ready() <-chan struct{}
	Receive() ([]byte, error)
	Close()
}

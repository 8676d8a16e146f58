package unicast

import "github.com/parley-mesh/parley/internal/flush"

// Starter is a [Handler] that can answer later, without a goroutine that waits. Its Handle may wait for long,
// so it never runs on the goroutine that reads a connection.
//
// Deprecated:
// It is for Parley's own packages. Use a [Handler].
type Starter interface {
	// Start takes a Send or Request whose sender waits, and answers it by p.Finish. It must not block, or keep
	// m or m.Body. False means that nothing was done, and the message goes to Handle.
	Start(p *Pending, m *Message, b *flush.Batch) bool
}

// Pending is a message that a [Starter] has yet to answer.
//
// Deprecated:
// It is for Parley's own packages. Use a [Handler].
type Pending struct{}

// Finish answers as the results of Handle do. It must be called exactly once, on any goroutine, and p must not
// be used afterwards. It never blocks, and does not keep reply. The answer leaves when b is flushed.
func (p *Pending) Finish(reply []byte, err error, b *flush.Batch) {}

// Err returns the cause with which the context of Handle would have ended by now, or nil.
// It takes no lock that is held around Start.
func (p *Pending) Err() error { return nil }

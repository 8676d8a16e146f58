package history

import (
	"slices"
	"time"
)

// A Node records the events of one instance of a node.
type Node struct {
	r        *Recorder
	name     string
	instance uint64
}

// Node records that an instance of the named node starts accepting messages. Instances of one node must have
// different numbers. The instance's identity is its name.
func (r *Recorder) Node(name string, instance uint64) *Node {
	return r.NodeAs(name, instance, name)
}

// NodeAs is like Node, but sets a different identity, such as the name in the node's certificate.
func (r *Recorder) NodeAs(name string, instance uint64, identity string) *Node {
	r.record(Event{What: evUp, Node: name, Instance: instance, Identity: identity})
	return &Node{r: r, name: name, instance: instance}
}

func (n *Node) Name() string { return n.name }

func (n *Node) Down() { n.r.record(Event{What: evDown, Node: n.name, Instance: n.instance}) }

type Handling struct {
	n *Node
	m *Message
}

// Handle records that a handler received b. It returns the message, or false if b is not a valid one. The handler
// must call Done before it returns.
func (n *Node) Handle(b []byte) (*Message, *Handling, bool) {
	m, err := Parse(b)
	if err == nil && m.Echo != 0 {
		err = errReply
	}
	if err != nil {
		n.r.record(Event{What: evGarbage, Node: n.name, Instance: n.instance, Text: err.Error()})
		return nil, nil, false
	}
	n.record(evHandle, &m, nil)
	return &m, &Handling{n: n, m: &m}, true
}

// Done records the result that the handler is about to return.
func (h *Handling) Done(err error) { h.n.record(evDone, h.m, err) }

// Handled calls Handle and then Done(nil), for handlers that cannot fail.
func (n *Node) Handled(b []byte) (*Message, bool) {
	m, h, ok := n.Handle(b)
	if ok {
		h.Done(nil)
	}
	return m, ok
}

func (n *Node) record(what What, m *Message, err error) {
	e := Event{What: what, Node: n.name, Instance: n.instance, Sender: m.Sender, Seq: m.Seq, Path: m.Path, Size: m.Size}
	if err != nil {
		e.Outcome, e.Text = Failed, err.Error()
	}
	n.r.record(e)
}

// Sees records the nodes that n now lists as alive.
func (n *Node) Sees(names ...string) {
	names = slices.Clone(names)
	slices.Sort(names)
	n.r.record(Event{What: evSees, Node: n.name, Instance: n.instance, Names: names})
}

// Queue records the size and limit of one of the node's queues, in bytes.
func (n *Node) Queue(name string, bytes, limit int64) {
	n.r.record(Event{What: evQueue, Node: n.name, Instance: n.instance, Text: name, Bytes: bytes, Limit: limit})
}

// Shutdown records the result of a graceful shutdown that started at begun.
func (n *Node) Shutdown(begun time.Time, err error) {
	e := Event{What: evShutdown, Node: n.name, Instance: n.instance, Begun: n.r.stamp(begun)}
	if err != nil {
		e.Text = err.Error()
	}
	n.r.record(e)
}

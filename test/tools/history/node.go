package history

import (
	"slices"
	"time"
)

// Node is one instance of a node: what it handles and sees.
type Node struct {
	r        *Recorder
	name     string
	instance uint64
}

// Node says that an instance of the node takes messages from now on; those of one name
// have different numbers. Its identity is its name.
func (r *Recorder) Node(name string, instance uint64) *Node {
	return r.NodeAs(name, instance, name)
}

// NodeAs is Node for one with another identity, such as the name in its certificate.
func (r *Recorder) NodeAs(name string, instance uint64, identity string) *Node {
	r.record(Event{What: evUp, Node: name, Instance: instance, Identity: identity})
	return &Node{r: r, name: name, instance: instance}
}

// Name is the node's name.
func (n *Node) Name() string { return n.name }

// Down says that the instance is no more.
func (n *Node) Down() { n.r.record(Event{What: evDown, Node: n.name, Instance: n.instance}) }

// Handling is one run of a handler.
type Handling struct {
	n *Node
	m *Message
}

// Handle says that a handler was given b. It returns the message, and false when b is
// none. The handler must call Done before it returns.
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

// Done says what the handler is about to return.
func (h *Handling) Done(err error) { h.n.record(evDone, h.m, err) }

// Handled is Handle and Done with nil, for handlers that cannot fail.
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

// Sees says which nodes it lists as alive from now on.
func (n *Node) Sees(names ...string) {
	names = slices.Clone(names)
	slices.Sort(names)
	n.r.record(Event{What: evSees, Node: n.name, Instance: n.instance, Names: names})
}

// Queue says how many bytes wait in one of its queues, and how many may.
func (n *Node) Queue(name string, bytes, limit int64) {
	n.r.record(Event{What: evQueue, Node: n.name, Instance: n.instance, Text: name, Bytes: bytes, Limit: limit})
}

// Shutdown says what a graceful shutdown that began then has returned.
func (n *Node) Shutdown(begun time.Time, err error) {
	e := Event{What: evShutdown, Node: n.name, Instance: n.instance, Begun: n.r.stamp(begun)}
	if err != nil {
		e.Text = err.Error()
	}
	n.r.record(e)
}

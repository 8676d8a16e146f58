//go:build integration

package clients

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os/exec"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

var (
	//go:embed testdata/driver.py
	pythonDriver string
	//go:embed testdata/driver.js
	javaScriptDriver string
)

// goLanguage is package client, whose driver is a role of the test binary.
const goLanguage Language = "go"

// order is a line of a driver's input. A driver follows its orders concurrently, with one client:
//
//	listen    handles Topic in the group To, with 32 slots
//	request   sends a request, which waits for its receiver
//	query     sends a request to all nodes of To, and joins their replies
//	store     stores a job that keeps its result
//	release   lets the running handler of Name return
//	shutdown  closes the client gracefully
//
// The body of a message is its Name, or Size zero bytes. A handler replies with the body. If that starts with "held",
// the handler first waits until it is released or canceled.
type order struct {
	Do       string `json:"do"`
	Name     string `json:"name"`
	To       string `json:"to,omitempty"`
	Topic    string `json:"topic,omitempty"`
	Size     int    `json:"size,omitempty"`
	Key      string `json:"key,omitempty"`
	Attempts int    `json:"attempts,omitempty"`
}

// event is a line of a driver's output.
type event struct {
	// Event is "listening" with a topic as Name; "started", "canceled" or "result" with the name of a message; or
	// "closing" or "closed".
	Event, Name string

	// These fields describe a result.
	Outcome string
	Value   string // the reply, the job's ID, or the error's text
	Denied  bool   // the error is the one that the language has for policy denials
}

// The outcomes of a call.
const (
	succeeded    = "ok"
	notDelivered = "NOT DELIVERED"
	unknown      = "UNKNOWN"
)

// driver is a running driver program. Its methods are safe for concurrent use, but only the test's goroutine may wait.
type driver struct {
	*harness.Process

	input  sync.Mutex // keeps lines whole
	mu     sync.Mutex
	events map[[2]string][]event // by Event and Name
}

func startDriver(t *testing.T, l Language, socket string) *driver {
	var cmd *exec.Cmd
	switch l {
	case goLanguage:
		cmd = harness.Self(t, nil, "driver", socket)
	case Python:
		cmd = l.Command(t, pythonDriver, socket)
	case JavaScript:
		cmd = l.Command(t, javaScriptDriver, socket)
	}
	d := &driver{events: make(map[[2]string][]event)}
	cmd.Stdout = harness.Lines(func(line string) {
		var e event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Errorf("the driver wrote %q: %v", line, err)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		key := [2]string{e.Event, e.Name}
		d.events[key] = append(d.events[key], e)
	})
	d.Process = harness.Launch(t, cmd)
	return d
}

// give passes an order to the driver, and does not wait for its effect.
func (d *driver) give(o order) {
	line, _ := json.Marshal(o) // strings and numbers cannot fail
	d.input.Lock()
	defer d.input.Unlock()
	d.Type(string(line) + "\n")
}

func (d *driver) seen(kind, name string) []event {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.events[[2]string{kind, name}]
}

func (d *driver) count(kind, name string) int { return len(d.seen(kind, name)) }

// await waits for the first event of a kind with that name.
func (d *driver) await(kind, name string) event {
	d.Until(fmt.Sprintf("the event %s %s", kind, name), func() bool { return d.count(kind, name) > 0 })
	return d.seen(kind, name)[0]
}

// call makes a request or a query, or stores a job, and waits for the result.
func (d *driver) call(o order) event {
	d.give(o)
	return d.await("result", o.Name)
}

// listen handles a topic in the group of the same name.
func (d *driver) listen(topic string) {
	d.give(order{Do: "listen", To: "@" + topic, Topic: topic})
	d.await("listening", topic)
}

func (d *driver) beginShutdown() {
	d.give(order{Do: "shutdown"})
	d.await("closing", "")
}

// message returns an order that sends a message to the group that [driver.listen] joins for the topic.
func message(do, topic, name string) order {
	return order{Do: do, To: "@" + topic, Topic: topic, Name: name}
}

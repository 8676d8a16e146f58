package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// agentConn makes concurrent broadcast calls on one connection to a Parley agent. See docs/reference/protocol.md.
type agentConn struct {
	conn   net.Conn
	closed chan struct{} // closed when no further results can arrive

	mu      sync.Mutex
	lastRef int
	pending map[int]chan error
}

func dialAgent(socket string) *agentConn {
	c := &agentConn{conn: rig.Must(net.Dial("unix", socket)), closed: make(chan struct{}), pending: make(map[int]chan error)}
	rig.Must(fmt.Fprint(c.conn, "GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n", `{"type":"hello"}`+"\n"))
	in := bufio.NewReader(c.conn)
	if response := rig.Must(http.ReadResponse(in, nil)); response.StatusCode != http.StatusSwitchingProtocols {
		rig.Check(fmt.Errorf("the agent has rejected the client protocol: %s", response.Status))
	}
	go c.readResults(json.NewDecoder(in))
	return c
}

func (c *agentConn) readResults(in *json.Decoder) {
	defer close(c.closed)
	for {
		var frame struct {
			Type  string
			Ref   int
			Error json.RawMessage
		}
		if in.Decode(&frame) != nil {
			return
		}
		var err error
		if frame.Type == "fault" {
			err = errors.New(string(frame.Error))
		}
		c.mu.Lock()
		if result, ok := c.pending[frame.Ref]; ok {
			result <- err
			delete(c.pending, frame.Ref)
		}
		c.mu.Unlock()
	}
}

func (c *agentConn) broadcast(body []byte, reliable bool) error {
	result := make(chan error, 1)
	c.mu.Lock()
	c.lastRef++
	ref := c.lastRef
	c.pending[ref] = result
	c.mu.Unlock()

	// Fprintf makes a single Write, so concurrent frames do not interleave.
	const format = `{"type":"broadcast","ref":%d,"topic":%q,"reliable":%t,"timeout":"%dms","size":%d}` + "\n%s\n"
	if _, err := fmt.Fprintf(c.conn, format, ref, broadcastTopic, reliable, max(1, drain.Milliseconds()), len(body), body); err != nil {
		return err
	}
	select {
	case err := <-result:
		return err
	case <-c.closed:
		return net.ErrClosed
	}
}

func (c *agentConn) close() {
	_ = c.conn.Close() // the agent is killed next
	<-c.closed
}

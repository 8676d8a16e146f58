package clients

import (
	_ "embed"
	"encoding/json"
	"errors"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

var (
	//go:embed testdata/caller.py
	pythonCaller string
	//go:embed testdata/caller.js
	javaScriptCaller string
)

// Address holds the options for the clients' connect function.
type Address struct {
	Socket string `json:"socket,omitempty"`
	URL    string `json:"url,omitempty"`
	Token  string `json:"token,omitempty"`
}

// MethodCall is a call of a client's method. A flush follows a push or a publish.
//
// The method "result" gets the result of the job whose ID is the Body. The options "delay" and "ttl" are in
// nanoseconds, and "at" is in RFC 3339 format. An empty string is passed to the client unchanged.
type MethodCall struct {
	Method  string         `json:"method"`
	Node    string         `json:"node,omitempty"`
	Topic   string         `json:"topic"`
	Body    []byte         `json:"body"`
	Timeout time.Duration  `json:"timeout"`
	Options map[string]any `json:"options,omitempty"`
}

// Result is the reply of a MethodCall, or the fields of its error. The Body of a stored message is its ID.
type Result struct {
	Node                   string
	Body                   []byte
	Code, Outcome, Message string
}

// ErrEnded means that a Caller exited before it returned a result.
var ErrEnded = errors.New("the caller has ended")

// A Caller is a program that makes concurrent calls through a client.
type Caller struct {
	*harness.Process

	input   sync.Mutex // keeps lines from interleaving
	mu      sync.Mutex
	lastID  int
	waiting map[int]chan Result
}

func StartCaller(t testing.TB, l Language, address Address) *Caller {
	t.Helper()
	c := &Caller{waiting: make(map[int]chan Result)}
	cmd := l.callerCommand(t, address)
	cmd.Stdout = harness.Lines(func(line string) {
		var answer struct {
			ID int
			Result
		}
		if err := json.Unmarshal([]byte(line), &answer); err != nil {
			t.Errorf("the %s caller wrote %q: %v", l, line, err)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.waiting[answer.ID] <- answer.Result
		delete(c.waiting, answer.ID)
	})
	c.Process = harness.Launch(t, cmd)
	c.Await("^connected$")
	return c
}

func (l Language) callerCommand(t testing.TB, address Address) *exec.Cmd {
	options, _ := json.Marshal(address) // marshaling strings cannot fail
	if l == Python {
		return l.Command(t, pythonCaller, string(options))
	}
	return l.Command(t, javaScriptCaller, string(options))
}

// Do makes a call. It is safe for concurrent use.
func (c *Caller) Do(call MethodCall) (Result, error) {
	result := make(chan Result, 1)
	c.mu.Lock()
	c.lastID++
	id := c.lastID
	c.waiting[id] = result
	c.mu.Unlock()
	line, err := json.Marshal(struct {
		ID int `json:"id"`
		MethodCall
	}{id, call})
	if err != nil {
		return Result{}, err
	}
	c.input.Lock()
	c.Type(string(line) + "\n")
	c.input.Unlock()
	select {
	case r := <-result:
		return r, nil
	case <-c.Done():
		return Result{}, ErrEnded
	case <-time.After(call.Timeout + testwait.Limit):
		return Result{}, errors.New("the call has not returned")
	}
}

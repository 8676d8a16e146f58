package sp_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol"

	"github.com/parley-mesh/parley/sp"
)

// latest is a custom pattern that implements a register. The writer sends the newest value to all readers,
// including those that connect later. A slow reader skips values but never receives an outdated one. On the wire,
// the pattern is PUB and SUB, so any SUB socket can read it. This type implements both sides: the one with PUB's
// info sends, and the other receives.
type latest struct {
	info mangos.ProtocolInfo

	mu     sync.Mutex
	value  *mangos.Message // the newest value; nil if a reader has already received it
	change chan struct{}   // closed and replaced when value changes; closed on Close
	closed bool
	pipes  map[mangos.ProtocolPipe]chan<- struct{} // closed when the pipe is removed
	work   sync.WaitGroup
}

func newLatest(writes bool) mangos.Socket {
	info := mangos.ProtocolInfo{Self: mangos.ProtoSub, Peer: mangos.ProtoPub, SelfName: "sub", PeerName: "pub"}
	if writes {
		info = mangos.ProtocolInfo{Self: mangos.ProtoPub, Peer: mangos.ProtoSub, SelfName: "pub", PeerName: "sub"}
	}
	return protocol.MakeSocket(&latest{
		info: info, change: make(chan struct{}), pipes: make(map[mangos.ProtocolPipe]chan<- struct{}),
	})
}

func (r *latest) Info() mangos.ProtocolInfo { return r.info }
func (r *latest) writes() bool              { return r.info.Self == mangos.ProtoPub }

// set takes ownership of m and makes it the newest value.
func (r *latest) set(m *mangos.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return mangos.ErrClosed
	}
	if r.value != nil {
		r.value.Free()
	}
	r.value = m
	close(r.change)
	r.change = make(chan struct{})
	return nil
}

func (r *latest) SendMsg(m *mangos.Message) error {
	if !r.writes() {
		return mangos.ErrProtoOp
	}
	return r.set(m)
}

func (r *latest) RecvMsg() (*mangos.Message, error) {
	if r.writes() {
		return nil, mangos.ErrProtoOp
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.value == nil && !r.closed {
		change := r.change
		r.mu.Unlock()
		<-change
		r.mu.Lock()
	}
	if r.closed {
		return nil, mangos.ErrClosed
	}
	m := r.value
	r.value = nil
	return m, nil
}

// AddPipe is called for each new connection, and RemovePipe when the connection closes.
func (r *latest) AddPipe(p mangos.ProtocolPipe) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return mangos.ErrClosed
	}
	gone := make(chan struct{})
	r.pipes[p] = gone
	r.work.Go(func() { r.read(p) })
	if r.writes() {
		r.work.Go(func() { r.tell(p, gone) })
	}
	return nil
}

func (r *latest) RemovePipe(p mangos.ProtocolPipe) {
	r.mu.Lock()
	defer r.mu.Unlock()
	close(r.pipes[p])
	delete(r.pipes, p)
}

// read receives from the peer. A writer must read too, or it would not detect a closed connection.
func (r *latest) read(p mangos.ProtocolPipe) {
	for {
		m := p.RecvMsg()
		if m == nil { // the connection is closed
			return
		}
		if r.writes() || r.set(m) != nil {
			m.Free()
		}
	}
}

// tell sends the newest value to the peer, and sends again whenever the value has changed and the previous send
// has completed.
func (r *latest) tell(p mangos.ProtocolPipe, gone <-chan struct{}) {
	for {
		r.mu.Lock()
		if r.closed { // Close also signals change, but the value must not be sent again
			r.mu.Unlock()
			return
		}
		m, change := r.value, r.change
		if m != nil {
			m.Clone() // the message is shared, so it must not be modified
		}
		r.mu.Unlock()
		if m != nil && p.SendMsg(m) != nil {
			m.Free() // SendMsg did not take ownership
			return
		}
		select {
		case <-change:
		case <-gone:
			return
		}
	}
}

// Close cancels pending operations and waits for them.
func (r *latest) Close() error {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return mangos.ErrClosed
	}
	r.closed = true
	close(r.change)
	var pipes []mangos.ProtocolPipe
	for p := range r.pipes {
		pipes = append(pipes, p)
	}
	r.mu.Unlock()
	for _, p := range pipes {
		_ = p.Close() // which calls RemovePipe
	}
	r.work.Wait()
	return nil
}

// OpenContext is for protocols with several states in one socket.
func (*latest) OpenContext() (mangos.ProtocolContext, error) { return nil, mangos.ErrProtoOp }

func (*latest) SetOption(string, any) error   { return mangos.ErrBadOption }
func (*latest) GetOption(string) (any, error) { return nil, mangos.ErrBadOption }

// A custom pattern is a mangos.ProtocolBase, which protocol.MakeSocket turns into a socket. This example
// implements a register, whose readers receive only the newest value, even if they connect later.
//
// These rules are not in mangos' documentation:
//
//   - Return mangos.ErrProtoOp for a direction that the pattern lacks, and from an unused
//     OpenContext. Return mangos.ErrBadOption for unknown options.
//   - A pipe's SendMsg and RecvMsg block, so each needs a goroutine. Always keep one in
//     RecvMsg: only its nil result reveals the end of the connection.
//   - AddPipe may reject a pipe with an error. AddPipe and RemovePipe run under the pipe's
//     lock, so they must not close the pipe or call the socket.
//   - Close runs before mangos closes the pipes. Close them yourself, fail waiting calls with
//     mangos.ErrClosed, and wait for your goroutines.
//   - A pipe's SendMsg owns the message only if it returns nil. To send to several pipes, Clone
//     the message for each and do not modify it.
//   - On this package's transport SendMsg returns when the message is queued. To notice slow
//     peers sooner, set a smaller QueueBytes by sp.OptionConfig.
//   - Message.Header is sent before the body; the peer receives both as the body.
//
// If Info has the numbers and names of a standard SP protocol, as it does here, other SP programs understand the
// pattern and parley:// names work. With custom numbers (twelve bits for the protocol and four for the role), the
// handshake rejects other programs. In that case, connect by address, using the node's Advertise method and Lookup
// or Providers.
func Example_pattern() {
	sp.RegisterTransport()
	node := newDirectory("node1") // a stand-in for a *cluster.Node
	unregister, err := sp.RegisterNames("parley", node)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer unregister()

	writer := newLatest(true)
	defer writer.Close()
	at, err := writer.NewListener("parley+tcp://127.0.0.1:0", nil)
	if err == nil {
		err = errors.Join(at.Listen(), writer.Listen("parley://temperature"))
	}
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, value := range []string{"19.5", "20.1", "21.0"} {
		if err := writer.Send([]byte(value)); err != nil {
			fmt.Println(err)
			return
		}
	}

	// Readers that connect later receive only the newest value.
	for _, url := range []string{at.Address(), "parley://temperature"} {
		reader := newLatest(false)
		defer reader.Close()
		if err := reader.Dial(url); err != nil {
			fmt.Println(err)
			return
		}
		value, err := reader.Recv()
		fmt.Println(string(value), err)
	}

	// Any other SUB socket can read it too, such as this package's Subscriber or nngcat.
	in, err := sp.Subscribe(node, "temperature", sp.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer in.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	m, err := in.Recv(ctx)
	fmt.Println(string(m.Body), err)
	// Output:
	// 21.0 <nil>
	// 21.0 <nil>
	// 21.0 <nil>
}

// A reader follows the name from one writer to the next and never receives an older value.
func TestLatest(t *testing.T) {
	sp.RegisterTransport()
	node := newDirectory("node1")
	unregister, err := sp.RegisterNames("parley-latest", node)
	if err != nil {
		t.Fatal(err)
	}
	defer unregister()
	reader := newLatest(false)
	defer reader.Close()
	options := map[string]any{mangos.OptionDialAsynch: true}
	if err := reader.DialOptions("parley-latest://count", options); err != nil {
		t.Fatal(err)
	}
	last := 0
	for _, end := range []int{1000, 2000} {
		writer := newLatest(true)
		if err := writer.Listen("parley-latest://count"); err != nil {
			t.Fatal(err)
		}
		for n := last + 1; n <= end; n++ {
			if err := writer.Send([]byte(strconv.Itoa(n))); err != nil {
				t.Fatal(err)
			}
		}
		for last < end {
			b, err := reader.Recv()
			if err != nil {
				t.Fatal(err)
			}
			n, err := strconv.Atoi(string(b))
			if err != nil || n <= last {
				t.Fatalf("after %d got %q, want a larger number", last, b)
			}
			last = n
		}
		if _, err := writer.Recv(); err != mangos.ErrProtoOp {
			t.Errorf("Recv on a writer = %v, want ErrProtoOp", err)
		}
		if err := writer.Close(); err != nil {
			t.Fatal(err)
		}
	}

	ended := make(chan error)
	go func() {
		_, err := reader.Recv()
		ended <- err
	}()
	if err := reader.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != mangos.ErrClosed {
		t.Errorf("Recv after Close = %v, want ErrClosed", err)
	}
}

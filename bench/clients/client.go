package main

import (
	"bufio"
	"bytes"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// client is the least that a program needs of either protocol. It serves one goroutine.
type client interface {
	serve()                 // begins to get the requests for the service
	awaitService(to string) // returns when a request would be answered
	subscribe()

	request(id int, to string, body []byte)
	answer(id, body []byte)
	publish(body []byte)
	flush()

	// next returns the next reply or message, and the id of its answer if it needs one. Both are valid until the next call.
	next() (id, body []byte)
}

// topic is what this process publishes on.
var topic = fmt.Sprint("news", os.Getpid())

func dial(protocol, addr string) client {
	if protocol == "nats" {
		return dialNATS(addr)
	}
	return dialParley(addr)
}

// wire is a connection that writes its frames together, before it waits for input.
type wire struct {
	conn net.Conn
	in   *bufio.Reader
	out  []byte
	id   []byte
}

func newWire(network, addr string) *wire {
	w := &wire{conn: rig.Must(net.Dial(network, addr))}
	w.in = bufio.NewReaderSize(w, 256<<10)
	return w
}

func (w *wire) Read(b []byte) (int, error) {
	w.flush()
	return w.conn.Read(b)
}

func (w *wire) flush() {
	if len(w.out) > 0 {
		rig.Must(w.conn.Write(w.out))
		w.out = w.out[:0]
	}
}

func (w *wire) put(parts ...string) {
	for _, part := range parts {
		w.out = append(w.out, part...)
	}
}

func (w *wire) putNumber(n int) { w.out = strconv.AppendInt(w.out, int64(n), 10) }

// putBody ends a frame with the size of body, the rest of the line, body and its end.
func (w *wire) putBody(rest string, body []byte, end string) {
	w.putNumber(len(body))
	w.put(rest)
	w.out = append(append(w.out, body...), end...)
	if len(w.out) > 64<<10 {
		w.flush()
	}
}

func (w *wire) line() []byte { return rig.Must(w.in.ReadSlice('\n')) }

// body reads so many bytes as size says, and the end of their line.
func (w *wire) body(size []byte, end int) []byte {
	n := rig.Must(strconv.Atoi(string(size)))
	body := rig.Must(w.in.Peek(n + end))[:n]
	rig.Must(w.in.Discard(n + end))
	return body
}

// expect reads lines up to the one that begins with prefix.
func (w *wire) expect(prefix string) {
	for line := w.line(); !bytes.HasPrefix(line, []byte(prefix)); line = w.line() {
		if bytes.Contains(line, []byte("fault")) || bytes.HasPrefix(line, []byte("-ERR")) {
			log.Fatalf("%s", line)
		}
	}
}

type parleyClient struct{ *wire }

func dialParley(path string) client {
	c := parleyClient{newWire("unix", path)}
	c.put("GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n", `{"type":"hello","raw":true}`+"\n")
	c.expect(`{"type":"welcome"`)
	return c
}

func (c parleyClient) serve() {
	c.put(`{"type":"listen","ref":1,"topics":["`, serviceTopic, `"],"groups":["`, serviceGroup, `"],"answer":true,"slots":256}`+"\n")
	c.expect(`{"type":"attached"`)
}

func (c parleyClient) awaitService(to string) {
	c.put(`{"type":"request","node":"`, to, `","topic":"`, serviceTopic, `","wait":true,"timeout":"1m"}`+"\n")
	c.next()
}

func (c parleyClient) subscribe() {
	c.put(`{"type":"subscribe","ref":1,"topic":"`, topic, `"}`+"\n")
	c.expect(`{"type":"attached"`)
}

func (c parleyClient) request(id int, to string, body []byte) {
	c.put(`{"type":"request","ref":`)
	c.putNumber(id)
	c.put(`,"node":"`, to, `","topic":"`+serviceTopic+`","size":`)
	c.putBody("}\n", body, "\n")
}

func (c parleyClient) answer(seq, body []byte) {
	c.put(`{"type":"answer","ref":1,"seq":`)
	c.out = append(c.out, seq...)
	c.put(`,"size":`)
	c.putBody("}\n", body, "\n")
}

func (c parleyClient) publish(body []byte) {
	c.put(`{"type":"publish","topic":"`, topic, `","size":`)
	c.putBody("}\n", body, "\n")
}

// next relies on the order of the agent's fields, as a benchmark may.
func (c parleyClient) next() (seq, body []byte) {
	line := c.line()
	c.id = c.id[:0]
	if rest, ok := bytes.CutPrefix(line, []byte(`{"type":"message","ref":1,"seq":`)); ok {
		c.id = append(c.id, rest[:bytes.IndexByte(rest, ',')]...)
	}
	size := bytes.LastIndexByte(line, ':') + 1
	if !bytes.HasSuffix(line[:size], []byte(`"size":`)) {
		log.Fatalf("unexpected: %s", line)
	}
	return c.id, c.body(line[size:len(line)-len("}\n")], 1)
}

type natsClient struct {
	*wire
	inbox string
}

func dialNATS(addr string) client {
	c := natsClient{newWire("tcp", addr), fmt.Sprint("in", os.Getpid(), ".")}
	c.put(`CONNECT {"verbose":false}` + "\r\n")
	return c
}

// sub subscribes, and waits until the server knows. Nothing says when the other server does.
func (c natsClient) sub(subject string) {
	c.put("SUB ", subject, "\r\nPING\r\n")
	c.expect("PONG")
	time.Sleep(100 * time.Millisecond)
}

func (c natsClient) serve() {
	c.sub(serviceNode + "." + serviceTopic + " 1")
	c.sub(serviceGroup + "." + serviceTopic + " workers 2")
}

func (c natsClient) awaitService(string) { c.sub(c.inbox + "* 1") }

func (c natsClient) subscribe() { c.sub(topic + " 1") }

func (c natsClient) request(id int, to string, body []byte) {
	c.put("PUB ", to, "."+serviceTopic+" ", c.inbox)
	c.putNumber(id)
	c.put(" ")
	c.putBody("\r\n", body, "\r\n")
}

func (c natsClient) answer(inbox, body []byte) {
	c.put("PUB ")
	c.out = append(c.out, inbox...)
	c.put(" ")
	c.putBody("\r\n", body, "\r\n")
}

func (c natsClient) publish(body []byte) {
	c.put("PUB ", topic, " ")
	c.putBody("\r\n", body, "\r\n")
}

// next reads "MSG SUBJECT SID [INBOX] SIZE".
func (c natsClient) next() (inbox, body []byte) {
	line := c.line()
	for ; line[0] != 'M'; line = c.line() {
		if line[0] == '-' {
			log.Fatalf("%s", line)
		}
		if line[1] == 'I' {
			c.put("PONG\r\n")
		}
	}
	size := bytes.LastIndexByte(line, ' ') + 1
	c.id = c.id[:0]
	if before := line[bytes.LastIndexByte(line[:size-1], ' ')+1 : size-1]; len(before) > 1 { // a SID has one digit
		c.id = append(c.id, before...)
	}
	return c.id, c.body(line[size:len(line)-len("\r\n")], 2)
}

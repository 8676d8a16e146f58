package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// websocketChunk is the most bytes that one read or write transfers. Each completed chunk shows that the client is
// alive.
const websocketChunk = 32 << 10

var errWebsocketForm = errors.New("the client sent an unsupported WebSocket message")

// websocketConn implements session.Conn. The client's first message determines the type of all messages: binary
// messages carry a byte stream, and text messages carry one frame each.
type websocketConn struct {
	ws     *websocket.Conn
	limits limits
	cutOff func() // called when an unresponsive client is disconnected
	ctx    context.Context
	cancel context.CancelFunc

	isBinary   atomic.Bool
	waiting    atomic.Bool // the session is blocked reading, so it would see a pong
	writing    atomic.Bool
	progressed atomic.Bool // since keepAlive's last check, the client has sent bytes or unblocked a write

	// Only the reading goroutine uses these.
	idle    func()
	gate    frame.Gate
	form    websocket.MessageType // 0 before the first message
	message io.Reader             // nil between messages
	stream  *frame.Reader

	line io.WriteCloser // the text message that Write has begun, or nil
}

func newWebsocketConn(ws *websocket.Conn, lim limits, cutOff func()) *websocketConn {
	ws.SetReadLimit(-1) // a binary message is not held in memory, and readText has a limit
	ctx, cancel := context.WithCancel(context.Background())
	return &websocketConn{ws: ws, limits: lim, cutOff: cutOff, ctx: ctx, cancel: cancel}
}

func (c *websocketConn) Frames(idle func(), gate frame.Gate) session.Source {
	c.idle, c.gate, c.stream = idle, gate, frame.NewGatedReader(c, gate)
	return c
}

func (c *websocketConn) CarriesRaw() bool { return c.isBinary.Load() }

func (c *websocketConn) AllowSilence() { c.cancel() }

func (c *websocketConn) ReadClient(f *frame.FromClient) error {
	if c.form != websocket.MessageBinary {
		c.idle()
		if err := c.nextMessage(); err != nil {
			return err
		}
	}
	if c.form == websocket.MessageBinary {
		return c.stream.ReadClient(f)
	}
	text, err := c.readText()
	if err != nil {
		return err
	}
	return frame.ParseText(text, f)
}

func (c *websocketConn) Trim() { c.stream.Trim() }

func (c *websocketConn) nextMessage() error {
	c.waiting.Store(true)
	form, message, err := c.ws.Reader(context.Background()) // interrupted by Close
	c.waiting.Store(false)
	if err != nil {
		return err
	}
	if c.form != 0 && form != c.form {
		_ = c.ws.Close(websocket.StatusUnsupportedData, "all messages must be text, or all binary")
		return errWebsocketForm
	}
	c.form, c.message = form, message
	c.isBinary.Store(form == websocket.MessageBinary)
	return nil
}

func (c *websocketConn) readChunk(b []byte) (int, error) {
	c.waiting.Store(true)
	n, err := c.message.Read(b[:min(len(b), websocketChunk)])
	c.waiting.Store(false)
	c.progressed.Store(true)
	if err == io.EOF {
		c.message, err = nil, nil
	}
	return n, err
}

func (c *websocketConn) readText() (text []byte, err error) {
	for c.message != nil {
		allowed, err := c.gate(len(text), frame.LineNeeds(len(text)+1))
		if err != nil {
			return nil, err
		}
		if len(text) == cap(text) {
			size := min(max(2*len(text), 512), max(allowed, frame.SmallFrame))
			text = append(make([]byte, 0, size), text...)
		}
		n, err := c.readChunk(text[len(text):cap(text)])
		if err != nil {
			return nil, err
		}
		text = text[:len(text)+n]
		if len(text) > frame.MaxLine {
			_ = c.ws.Close(websocket.StatusMessageTooBig, "the frame exceeds the size limit")
			return nil, errWebsocketForm
		}
	}
	return text, nil
}

func (c *websocketConn) Read(b []byte) (n int, err error) {
	c.idle()
	for n == 0 && err == nil {
		if c.message == nil {
			err = c.nextMessage()
		} else {
			n, err = c.readChunk(b)
		}
	}
	return n, err
}

func (c *websocketConn) TryWrite([]byte) int { return 0 }

// Write writes one chunk from the start of b. It has no timeout, because keepAlive detects a stalled client.
func (c *websocketConn) Write(b []byte) (n int, err error) {
	piece := b[:min(len(b), websocketChunk)]
	if c.isBinary.Load() {
		err = c.watch(func() error { return c.ws.Write(context.Background(), websocket.MessageBinary, piece) })
	} else {
		text, rest, isLast := bytes.Cut(piece, []byte{'\n'})
		piece = piece[:len(piece)-len(rest)]
		err = c.watch(func() error { return c.writeText(text, isLast) })
	}
	if err != nil { // a failed write counts as 0 bytes, because the client discards a partial message
		return 0, err
	}
	return len(piece), nil
}

// writeText writes part of a line. Each line is one message.
func (c *websocketConn) writeText(text []byte, isLast bool) (err error) {
	if c.line == nil && isLast {
		return c.ws.Write(context.Background(), websocket.MessageText, text)
	}
	if c.line == nil {
		c.line, err = c.ws.Writer(context.Background(), websocket.MessageText)
		if err != nil {
			return err
		}
	}
	if _, err := c.line.Write(text); err != nil || !isLast {
		return err
	}
	err = c.line.Close()
	c.line = nil
	return err
}

// watch calls write and records progress if it blocked, which shows that the client is reading.
func (c *websocketConn) watch(write func() error) error {
	const waited = 100 * time.Millisecond
	begun := time.Now()
	c.writing.Store(true)
	err := write()
	c.writing.Store(false)
	if time.Since(begun) > waited {
		c.progressed.Store(true)
	}
	return err
}

// keepAlive closes the websocket of an unresponsive client. On a low-bandwidth link a ping or a write may wait long
// behind buffered data, so any data that the client sends or reads counts as a response. It runs until Close or
// AllowSilence.
func (c *websocketConn) keepAlive() {
	for await.Sleep(c.ctx, c.limits.alive) {
		if c.progressed.Swap(false) || c.answersPing() {
			continue
		}
		isAtFault := c.waiting.Load() || c.writing.Load() // otherwise the session is busy and would not have seen the pong
		if isAtFault && !c.progressed.Load() && c.ctx.Err() == nil {
			c.giveUp()
		}
	}
}

func (c *websocketConn) giveUp() {
	c.cutOff()
	_ = c.Close()
}

// answersPing reports whether the client answers a ping. Even if the ping cannot be written, it waits out the whole
// timeout, giving other traffic time to make progress.
func (c *websocketConn) answersPing() bool {
	ctx, cancel := context.WithTimeout(c.ctx, c.limits.write)
	defer cancel()
	if c.ws.Ping(ctx) == nil {
		return true
	}
	<-ctx.Done()
	return false
}

func (c *websocketConn) End(stopping bool) {
	if stopping {
		_ = c.ws.Close(websocket.StatusGoingAway, "the agent is shutting down")
	} else {
		_ = c.ws.Close(websocket.StatusInvalidFramePayloadData, "a frame is malformed")
	}
}

func (c *websocketConn) Close() error {
	c.cancel()
	return c.ws.CloseNow()
}

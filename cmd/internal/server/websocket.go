package server

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/coder/websocket"
	"github.com/parley-mesh/parley/cmd/internal/api"
)

// websocket serves the client's calls, whose results carry their ref and come in any order.
// After a listen frame it also forwards the node's messages.
func (c *call) websocket(ctx context.Context) (any, error) {
	g := c.gateway
	leave, err := g.enterStream()
	if err != nil {
		return nil, err
	}
	defer leave()
	up := &upgrade{ResponseWriter: c.w}
	ws, err := websocket.Accept(up, c.r, &websocket.AcceptOptions{
		InsecureSkipVerify: true, // checkOrigin has checked the origin
	})
	if err != nil {
		if up.status == 0 {
			return nil, err
		}
		return nil, usage("this path is for websockets, and the request is not a websocket handshake").withStatus(up.status)
	}
	ws.SetReadLimit(maxFrame)
	ctx, cancel := context.WithCancel(ctx)
	s := &wsConn{g: g, ws: ws, ctx: ctx, slots: make(chan struct{}, g.limits.inFlight)}
	defer s.work.Wait()
	defer func() {
		cancel()
		_ = ws.CloseNow() // after a close handshake this does nothing
	}()
	s.work.Go(s.keepAlive)
	s.read()
	return nil, nil
}

// upgrade suppresses the library's error response, so that a Fault can be written instead.
type upgrade struct {
	http.ResponseWriter
	status int // of the refusal
}

func (u *upgrade) WriteHeader(status int) {
	if status != http.StatusSwitchingProtocols {
		u.status = status
		return
	}
	u.ResponseWriter.WriteHeader(status)
}

func (u *upgrade) Write(b []byte) (int, error) {
	if u.status != 0 {
		return len(b), nil
	}
	return u.ResponseWriter.Write(b)
}

func (u *upgrade) Unwrap() http.ResponseWriter { return u.ResponseWriter }

// wsConn is one websocket.
type wsConn struct {
	g     *HTTPServer
	ws    *websocket.Conn
	ctx   context.Context // ends with the websocket
	work  sync.WaitGroup  // all goroutines except read
	slots chan struct{}   // for calls under way
	slow  sync.Once       // counts the websocket as cut off at most once

	mu      sync.Mutex
	session string // of the listener
	listens bool
	answers bool
}

// read dispatches frames until the client is gone. It never waits for a call, because pings
// are only answered during a Read.
func (s *wsConn) read() {
	for {
		kind, data, err := s.ws.Read(s.ctx)
		if err != nil {
			return
		}
		if kind != websocket.MessageText {
			_ = s.ws.Close(websocket.StatusUnsupportedData, "frames are JSON in text messages")
			return
		}
		f, err := readFrame(data)
		if err == nil {
			err = s.dispatch(f)
		}
		if err != nil {
			s.fault(f.Ref, err, f.isMessage())
		}
	}
}

func (s *wsConn) dispatch(f clientFrame) error {
	switch f.Type {
	case frameListen:
		return s.listen(f)
	case frameAnswer:
		return s.answer(f)
	}
	a, err := parsePublicMessage(f.params())
	if err != nil {
		return err
	}
	body, err := f.bytes()
	if err != nil {
		return err
	}
	select {
	case s.slots <- struct{}{}:
	default:
		return reject(api.CodeBusy, "%d calls of this websocket are under way; wait for a result", s.g.limits.inFlight)
	}
	release, err := s.g.reserveBody(int64(len(body)))
	if err != nil {
		<-s.slots
		return err
	}
	s.work.Go(func() { // ends within the timeout
		defer func() {
			release()
			<-s.slots
		}()
		ctx, cancel := context.WithTimeout(s.g.messageContext(s.ctx, a.to), a.timeout)
		defer cancel()
		res, err := s.deliver(ctx, a.delivery(f.Type, body))
		if err != nil {
			s.fault(f.Ref, err, true)
			return
		}
		res.Type, res.Ref = frameResult, f.Ref
		_ = s.write(res)
	})
	return nil
}

// deliver sends a message and returns the fields of its result.
func (s *wsConn) deliver(ctx context.Context, d api.Delivery) (serverFrame, error) {
	r, err := s.g.deliver(ctx, d)
	if err != nil {
		return serverFrame{}, err
	}
	if d.Kind == api.KindBroadcast {
		return serverFrame{Receipt: &r.Receipt}, d.Check(r)
	}
	result := serverFrame{Outcome: api.OutcomeHandled, Node: r.Member}
	if d.Kind == api.KindRequest {
		result.Body, result.Base64 = api.BodyText(r.Reply)
	}
	return result, nil
}

// listen attaches the websocket as a listener.
func (s *wsConn) listen(f clientFrame) error {
	if err := checkTopics(f.Topics); err != nil {
		return err
	}
	if f.Watch && f.Answer {
		return usage("a listener that only watches cannot answer; give either watch or answer")
	}
	if f.Slots < 0 || f.Slots > maxFrameSlots || f.Slots > 0 && !f.Answer {
		return usage("slots is %d; it can be up to %d, with answer", f.Slots, maxFrameSlots)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listens {
		return usage("this websocket listens already; open another one for other topics")
	}
	s.listens, s.answers = true, f.Answer
	records := s.g.agent.Listen(s.ctx, api.ListenOptions{Topics: f.Topics, Answer: f.Answer, Watch: f.Watch, Slots: f.Slots})
	s.work.Go(func() { // ends with s.ctx
		for rec, err := range records {
			if err != nil {
				s.fault("", err, false)
				return
			}
			if s.forward(rec, f.Ref) != nil {
				return
			}
		}
	})
	return nil
}

// forward writes one record. Unless the client answers, a message is handled once it is written.
func (s *wsConn) forward(rec api.Record, ref string) error {
	switch rec.Type {
	case api.RecordAttached:
		s.mu.Lock()
		s.session = rec.Session
		s.mu.Unlock()
		return s.write(serverFrame{Type: frameAttached, Ref: ref, Node: rec.Agent})
	case api.RecordLagged:
		return s.write(serverFrame{Type: frameLagged, Lost: s.g.missed(rec.Lost).Lost})
	case api.RecordCancel:
		return s.write(serverFrame{Type: frameCancel, Seq: rec.Seq})
	case api.RecordMessage:
		if err := s.writeMessage(rec.Seq, rec.Message); err != nil {
			return err
		}
		s.mu.Lock()
		session, answers := s.session, s.answers
		s.mu.Unlock()
		if !answers {
			_ = s.g.agent.Answer(s.ctx, session, rec.Seq, api.Answer{}) // the sender may have given up
		}
	}
	return nil
}

// answer passes the client's answer to the agent. A late answer is not an error.
func (s *wsConn) answer(f clientFrame) error {
	body, err := f.bytes()
	if err != nil {
		return err
	}
	s.mu.Lock()
	session, answers := s.session, s.answers
	s.mu.Unlock()
	switch {
	case !answers || session == "":
		return usage("this websocket gets no messages to answer; send a listen frame with answer first")
	case f.Seq == 0:
		return usage("an answer needs the seq of its message")
	}
	return s.g.agent.Answer(s.ctx, session, f.Seq, api.Answer{Reply: body, Err: f.Error[:min(len(f.Error), maxReason)]})
}

func (s *wsConn) fault(ref string, err error, message bool) {
	_ = s.write(serverFrame{Type: frameFault, Ref: ref, Error: s.g.publicFault(err, message, frameWording)})
}

func (s *wsConn) write(f serverFrame) error {
	data, err := json.Marshal(f)
	if err != nil {
		return err
	}
	return s.withWriteDeadline(func(ctx context.Context) error { return s.ws.Write(ctx, websocket.MessageText, data) })
}

// writeMessage writes a frame of type message, without a copy of the body.
func (s *wsConn) writeMessage(seq uint64, m *api.Message) error {
	return s.withWriteDeadline(func(ctx context.Context) error {
		frame, err := s.ws.Writer(ctx, websocket.MessageText)
		if err != nil {
			return err
		}
		w := bufio.NewWriter(frame)
		fmt.Fprintf(w, `{"type":%q,"seq":%d,"message":`, frameMessage, seq)
		if err := m.WriteJSON(w); err != nil {
			return err
		}
		_ = w.WriteByte('}') // Flush has its error
		if err := w.Flush(); err != nil {
			return err
		}
		return frame.Close()
	})
}

// withWriteDeadline calls write within the write limit. An error ends the websocket.
func (s *wsConn) withWriteDeadline(write func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(s.ctx, s.g.limits.write)
	defer cancel()
	err := write(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		s.cutOff()
	}
	return err
}

func (s *wsConn) cutOff() { s.slow.Do(func() { s.g.stats.streamsCutOff.Add(1) }) }

// keepAlive pings the client, and closes the websocket when the gateway closes.
func (s *wsConn) keepAlive() {
	alive := time.NewTicker(s.g.limits.alive)
	defer alive.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.g.closing:
			_ = s.ws.Close(websocket.StatusGoingAway, "the agent is stopping")
			return
		case <-alive.C:
			ctx, cancel := context.WithTimeout(s.ctx, s.g.limits.write)
			err := s.ws.Ping(ctx)
			cancel()
			if err == nil {
				continue
			}
			if s.ctx.Err() == nil {
				s.cutOff()
			}
			_ = s.ws.CloseNow()
			return
		}
	}
}

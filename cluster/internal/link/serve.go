package link

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// All links from one name may together use quota bytes, because observers share names. Each link counts as linkCost.
const (
	quota    = 4 * window
	linkCost = quota / 256
)

var errQuota = errors.New("the peer has too many links or unanswered calls")

// An AnswerFunc handles a request. If the status is not wirefmt.StatusOK, the reply is the text of an error.
type AnswerFunc func(ctx context.Context, request []byte) (status wirefmt.Status, reply []byte)

// Server serves a node's incoming links. The zero value is ready for use, and is safe for concurrent use.
type Server struct {
	mu   sync.Mutex
	used map[string]int // bytes of the quota, by the peer's name
}

type incoming struct {
	server *Server
	peer   string
	used   int // this link's part of the peer's quota; guarded by server.mu

	conn     *control.Conn
	answer   AnswerFunc
	requests assembler
	queue    sendQueue
	running  sync.WaitGroup
	cancels  sync.Map // the context.CancelFunc of each running call, by ID
}

// Serve welcomes a link from peer, and answers its calls concurrently until it closes. The calls' contexts derive from
// ctx, which must be canceled when conn is closed.
func (s *Server) Serve(ctx context.Context, conn *control.Conn, peer string, answer AnswerFunc) error {
	l := &incoming{server: s, peer: peer, conn: conn, answer: answer}
	defer func() {
		l.running.Wait()
		_ = l.charge(-l.used)
	}()
	if err := l.charge(linkCost); err != nil {
		return err
	}
	conn.SetHeartbeatInterval(HeartbeatInterval)
	conn.Send(wire.FrameWelcome, nil)
	return conn.Run(control.Handler{
		Frame: func(kind byte, body []byte) error { return l.handleFrame(ctx, kind, body) },
		More:  l.queue.appendFrames,
	})
}

// charge adds to the bytes that the link uses, and fails if the peer then exceeds its quota.
func (l *incoming) charge(bytes int) error {
	s := l.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.used == nil {
		s.used = make(map[string]int)
	}
	l.used += bytes
	s.used[l.peer] += bytes
	if s.used[l.peer] == 0 {
		delete(s.used, l.peer)
	}
	if s.used[l.peer] > quota {
		return errQuota
	}
	return nil
}

func (l *incoming) handleFrame(ctx context.Context, kind byte, body []byte) error {
	if kind != wire.FrameCall && kind != wire.FrameCallPart && kind != wire.FrameCancel {
		return nil
	}
	part, err := wire.ParseCallPart(body)
	if err != nil {
		return err
	}
	if kind == wire.FrameCancel {
		if cancel, ok := l.cancels.Load(part.ID); ok {
			cancel.(context.CancelFunc)()
		}
		return nil
	}
	if err := l.charge(len(part.Body)); err != nil {
		return err
	}
	request, isWhole := l.requests.add(kind, part, l.conn)
	if !isWhole {
		return nil
	}
	if err := l.charge(callCost); err != nil {
		return err
	}
	l.start(ctx, request)
	return nil
}

func (l *incoming) start(ctx context.Context, request wire.CallPart) {
	var cancel context.CancelFunc
	if request.Tag == 0 {
		ctx, cancel = context.WithCancel(ctx)
	} else {
		ctx, cancel = context.WithTimeout(ctx, time.Duration(request.Tag)*time.Millisecond)
	}
	l.cancels.Store(request.ID, cancel)
	cost := len(request.Body) + callCost
	l.running.Go(func() {
		defer cancel()
		defer l.cancels.Delete(request.ID)
		status, reply := l.answer(ctx, request.Body)
		l.queue.add(&message{ID: request.ID, Tag: uint32(status), Body: reply, written: func() { _ = l.charge(-cost) }}, l.conn)
	})
}

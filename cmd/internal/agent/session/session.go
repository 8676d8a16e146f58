package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/net/flush"
)

// session is the state of one client connection.
type session struct {
	Config
	ctx  context.Context // cancelled when the connection closes
	conn Conn
	out  *output

	// The first frame sets these.
	greeted      bool // the first frame was hello
	raw          bool
	forCommand   bool
	wording      string
	givesResults bool
	readsOutputs bool
	answersPings bool
	answersMarks bool
	keepsLanes   bool
	isUnordered  bool
	wantsGoodbye atomic.Bool // atomic, because stop may read it while the first frame is being handled

	// Only the reading goroutine uses these.
	begun  bool // a frame has been read
	batch  flush.Batch
	quiet  uint64 // the number of the latest quiet message
	upload upload

	calls       calls
	queries     calls // a separate window, because queries can run for long and must not block calls
	lanes       lanes
	jobs        jobs
	attachments attachments

	abandoning sync.Once
	unwritten  map[frame.Ref]int

	heartbeat  heartbeat
	holder     *holder
	work       work
	goroutines *await.Pool // for storing and broadcasting; bounded by the limit on calls
}

// Serve runs the protocol on conn until the client disconnects or the server closes, and then closes conn. It returns
// when all of the session's calls have finished. Cancelling ctx cancels them.
func Serve(ctx context.Context, conn Conn, cfg Config) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if cfg.Memory == nil {
		cfg.Memory = NewMemory(budget.New(math.MaxInt))
	}
	if cfg.Maps == nil {
		cfg.Maps = new(mapset.Set)
	}
	s := &session{Config: cfg, ctx: ctx, conn: conn, out: newOutput(conn, cfg.Memory)}
	s.calls.memory, s.queries.memory = newShare(cfg.Memory.bodies), newShare(cfg.Memory.bodies)
	if !cfg.IsLocal {
		s.out.memory.free = 0 // charge every byte, because there may be thousands of remote sessions
		cfg.Memory.remote.Add(1)
		defer cfg.Memory.remote.Add(-1)
	}
	s.holder = newHolder(&s.heartbeat)
	s.heartbeat.wanted = make(chan struct{}, 1)
	s.goroutines = await.NewPool()
	s.lanes.init(s)
	s.jobs = jobs{waits: make(map[frame.Ref]context.CancelFunc), largeSlot: make(chan struct{}, 1)}

	var helpers sync.WaitGroup
	defer helpers.Wait()
	ended := make(chan struct{})
	helpers.Go(s.out.run)        // stopped by s.out.close
	helpers.Go(s.watchHeartbeat) // stopped by ctx
	helpers.Go(func() {
		select {
		case <-s.Closing:
			s.stop()
		case <-s.holder.evicted:
			s.Log.Warn("closed the WebSocket of a client that stalled in a large frame, because other clients need the memory")
			s.out.close()
			_ = conn.Close()
		case <-ended:
		}
	})

	broken := s.read()
	s.batch.Flush()
	cancel()
	s.calls.cancel(func(c *clientCall) bool { return c.isStarted }) // fast-path calls with an idempotency key ignore ctx
	if broken != nil {
		s.send(frame.FromAgent{Type: frame.TypeFault, Error: s.fault(broken, false)})
		s.end(false)
	}
	s.out.close()
	_ = conn.Close()
	close(ended)
	s.endUpload()
	s.work.close()
	s.work.await()
	s.goroutines.Close()
	s.lanes.logLosses()
}

// read dispatches frames until the connection closes. It returns an error only for a malformed frame or a panic.
func (s *session) read() (broken error) {
	defer s.recoverPanic(&broken)
	var gate frame.Gate
	if !s.IsLocal {
		gate = s.admit
	}
	source := s.conn.Frames(s.idle, gate)
	var f frame.FromClient
	for {
		err := source.ReadClient(&f)
		if err != nil && !errors.As(err, new(*api.Fault)) {
			return nil
		}
		if err != nil && errors.As(err, new(frame.BrokenError)) {
			return err
		}
		if f.IsQuiet() {
			s.quiet++
		}
		if err == nil {
			err = s.dispatch(&f)
		}
		if err != nil {
			s.reject(&f, err)
		}
		s.begun = true
		if s.mustConserveMemory() {
			f = frame.FromClient{} // drop the reference to the buffer before trimming it
			source.Trim()
		}
		s.endUpload()
	}
}

func (s *session) recoverPanic(err *error) {
	if p := recover(); p != nil {
		s.Log.Error("a session panicked", "panic", p, "stack", string(debug.Stack()))
		*err = errors.New("the agent failed during this call; see its log")
	}
}

// idle is called when all buffered input has been consumed.
func (s *session) idle() {
	s.batch.Flush()
	s.noteInput()
	s.heartbeat.reader.Store(awaitsOutput)
	_ = s.out.awaitSpace(readBacklog) // ignore errors, because a disconnected client may have left frames to read
	s.heartbeat.reader.Store(awaitsFrames)
}

func (s *session) dispatch(f *frame.FromClient) error {
	if !s.IsLocal && f.IsForCommands() {
		return usage(`this frame has fields that only "parley listen" may send, over the agent's Unix socket`)
	}
	if err := s.authorize(f); err != nil {
		return err
	}
	if f.IsMessage() {
		return s.deliver(f)
	}
	switch f.Type {
	case frame.TypeAnswer:
		return s.answer(f)
	case frame.TypeHello:
		return s.hello(f)
	case frame.TypeFlush:
		return s.flush(f)
	case frame.TypeListen, frame.TypeSubscribe:
		return s.attach(f)
	case frame.TypeMaps:
		return s.describeMaps(f)
	case frame.TypeMapGet, frame.TypeMapSet, frame.TypeMapDelete:
		return s.callMap(f)
	case frame.TypeMapList, frame.TypeMapWatch, frame.TypeMapHold:
		return s.attachMap(f)
	case frame.TypeJob:
		return s.callJob(f)
	case frame.TypeMembers:
		return s.listMembers(f)
	case frame.TypeAudience:
		return s.listAudience(f)
	case frame.TypeQuery:
		return s.startQuery(f)
	case frame.TypeReport:
		return s.report(f)
	case frame.TypeDrain:
		return s.drain(f.Ref, f.Answer)
	case frame.TypeCancel:
		s.calls.cancel(func(c *clientCall) bool { return c.ref == f.Ref })
		s.jobs.cancelWait(f.Ref)
		s.cancelAttachment(f.Ref)
	}
	return nil
}

func (s *session) hello(f *frame.FromClient) error {
	if !s.begun {
		s.greeted, s.raw, s.forCommand = true, f.Raw && s.conn.CarriesRaw(), f.Wording == frame.WordingCommand
		s.answersPings, s.answersMarks, s.isUnordered = f.Pings, f.Marks, f.Unordered
		s.givesResults, s.readsOutputs, s.keepsLanes = f.Results, f.Outputs, f.Lanes
		s.wantsGoodbye.Store(f.Goodbye)
		s.wording = cmp.Or(f.Wording, f.Language)
		if !s.IsLocal {
			s.wantHeartbeat()
		}
	}
	if !s.greeted {
		return usage("hello must be the first frame")
	}
	node, instance := s.Agent.Self()
	s.send(frame.FromAgent{
		Type: frame.TypeWelcome, Ref: f.Ref, Version: frame.Version, Node: node, Instance: instance, SharedOutbox: s.Agent.SharedOutbox(),
		Limits: frame.Limits{Message: api.MaxMessage, Calls: s.Calls, Window: s.Window},
	})
	return nil
}

func (s *session) reject(f *frame.FromClient, err error) {
	if f.Type == frame.TypeAnswer {
		s.failAnswer(f, err)
	}
	isWindowFull := errors.Is(err, errWindowFull)
	if known, ok := errors.AsType[*api.Fault](err); ok && f.IsMessage() {
		rejected := *known
		rejected.Outcome = api.NotDelivered
		err = &rejected
	}
	fault := frame.FromAgent{Type: frame.TypeFault, Ref: f.Ref, Error: s.fault(err, f.IsMessage()), WindowFull: isWindowFull}
	if f.IsQuiet() {
		fault.Number = s.quiet
	}
	s.queue(fault)
	s.batch.Add(s.out)
}

func (s *session) fault(err error, isMessage bool) *api.Fault {
	return s.Fault(err, isMessage, s.wording)
}

func (s *session) queue(f frame.FromAgent) {
	s.out.lock()
	defer s.out.unlock()
	s.out.buf = f.Append(s.out.buf)
}

func (s *session) send(f frame.FromAgent) {
	s.queue(f)
	s.out.Flush()
}

// stop closes the session because the agent is shutting down. If that takes too long, the server cancels the context
// and closes the connection.
func (s *session) stop() {
	s.work.close()
	s.attachments.endAll(api.Stopping("", nil))
	s.work.await()
	if s.wantsGoodbye.Load() {
		s.sendGoodbye()
	}
	s.end(true)
}

const goodbyeTimeout = time.Second

// sendGoodbye sends the goodbye frame, which tells the client that none of its unanswered calls was started. Call it
// only after every started call has queued its response.
func (s *session) sendGoodbye() {
	if s.out.awaitSpace(1) != nil { // the goodbye must not overtake a parked reply
		return
	}
	s.send(frame.FromAgent{Type: frame.TypeGoodbye})
	// Keep the connection open for a moment, because some client runtimes discard unread input when a write fails.
	await.Sleep(s.ctx, goodbyeTimeout)
}

func (s *session) end(stopping bool) {
	if s.out.awaitSpace(1) == nil {
		s.conn.End(stopping)
	}
	_ = s.conn.Close()
}

func usage(format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeUsage, "", fmt.Sprintf(format, args...), nil)
}

func busy(format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeBusy, "", fmt.Sprintf(format, args...), nil)
}

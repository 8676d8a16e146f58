package runner

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// The topics of the model.
const (
	configuredTopic = "configured" // has a [[handler]], which may be detached
	freeTopic       = "free"       // has listeners that attach and detach
	sharedTopic     = "shared"     // like freeTopic, plus one listener that is always healthy
	calmTopic       = "calm"       // has only the healthy listener
)

// model is a hub with runners that suffer random faults while messages arrive.
type model struct {
	*testing.T
	rand  *rand.Rand
	agent *testAgent
	tasks sync.WaitGroup

	listeners []*modelListener // that have not been told to end
	all       []*modelListener
	healthy   *modelListener

	mu     sync.Mutex
	traces []*trace
}

// trace records what happened to one message, whose body is its index in model.traces.
type trace struct {
	index             int
	kind, from, topic string
	work              time.Duration
	crashes           bool // it crashes the first worker that starts it

	sent, ended time.Time
	err         error
	begun       []*modelListener
	succeeded   int
	printed     bool
	sentTo      *modelListener // the latest answering listener whose process got it
}

// modelListener is the process of a listener, which can be frozen and killed.
type modelListener struct {
	*testAgent
	model  *model
	topics []string
	runner *Runner
	stop   context.CancelCauseFunc
	killed bool
	latest map[string]int // the latest push started, by sender; guarded by model.mu

	mu     sync.Mutex
	thawed chan struct{} // nil unless it is frozen
}

func (l *modelListener) awaitThaw(ctx context.Context) {
	l.mu.Lock()
	thawed := l.thawed
	l.mu.Unlock()
	if thawed != nil {
		select {
		case <-thawed:
		case <-ctx.Done():
		}
	}
}

func (l *modelListener) Listen(ctx context.Context, opts api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	records := l.testAgent.Listen(ctx, opts)
	return func(yield func(api.ListenerEvent, error) bool) {
		for rec, err := range records {
			if rec.Message != nil && opts.Answer {
				l.model.change(rec.Message, func(n *trace) { n.sentTo = l })
			}
			l.awaitThaw(ctx)
			if !yield(rec, err) {
				return
			}
		}
	}
}

func (l *modelListener) Answer(ctx context.Context, listenerID string, seq uint64, a api.Answer) error {
	l.awaitThaw(ctx)
	return l.testAgent.Answer(ctx, listenerID, seq, a)
}

// modelWorker takes a second to start, and exits after a number of messages.
type modelWorker struct {
	*fakeWorker
	listener *modelListener
}

func (w modelWorker) run(ctx context.Context, j job) ([]byte, error) {
	m := w.listener.model
	if w.lifetime > 0 && w.read == w.lifetime {
		w.end(errExited)
		return nil, errUnseen
	}
	w.read++
	var n trace
	m.change(&j.Message, func(own *trace) {
		own.begun = append(own.begun, w.listener)
		n = *own
		if own.kind != api.KindPush {
			return
		}
		if own.index < w.listener.latest[own.from] {
			m.Errorf("P4: push %d has begun after push %d", own.index, w.listener.latest[own.from])
		}
		w.listener.latest[own.from] = own.index
	})
	if n.crashes && len(n.begun) == 1 {
		w.fatalJob = j.storedID()
		w.end(errors.New("crashed"))
		return nil, context.Cause(w.life)
	}
	select {
	case <-time.After(n.work):
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	m.change(&j.Message, func(own *trace) { own.succeeded++ })
	return nil, nil
}

func (m *model) change(msg *api.Message, do func(*trace)) {
	var i int
	_, _ = fmt.Sscan(string(msg.Body), &i)
	m.mu.Lock()
	defer m.mu.Unlock()
	do(m.traces[i])
}

// start starts a listener. Without a command it only prints.
func (m *model) start(topics []string, command Command, f *farm) *modelListener {
	l := &modelListener{testAgent: m.agent, model: m, topics: topics, latest: make(map[string]int)}
	attached := make(chan struct{})
	l.runner = newRunner(Spec{Scope{Topics: topics}, command}, Config{
		Attached: func(string) { close(attached) },
		Print: func(msg api.Message) error {
			m.change(&msg, func(n *trace) { n.printed = n.printed || command.Line == "" })
			return nil
		},
		Output: func(string) {}, Warn: func(string) {}, Failed: func(error, time.Duration) {},
	}, func(ctx context.Context, c Command, probed bool) (executor, error) {
		w, err := f.start(ctx, c, probed)
		return modelWorker{w.(*fakeWorker), l}, err
	})
	ctx, stop := context.WithCancelCause(context.Background())
	l.stop = stop
	m.tasks.Go(func() {
		defer l.runner.Close()
		if err := l.runner.Serve(ctx, l); err != nil {
			m.Errorf("a listener has ended with %v", err)
		}
	})
	<-attached
	m.all = append(m.all, l)
	return l
}

func (m *model) attach(topics []string) {
	f := &farm{startTime: time.Second, lifetime: m.rand.IntN(6)}
	m.listeners = append(m.listeners, m.start(topics, workers("v", 1+m.rand.IntN(3)), f))
}

// replace stops a listener and starts its successor up to 30 seconds later. Messages keep arriving in between.
func (m *model) replace(l *modelListener, how error) {
	m.listeners = slices.DeleteFunc(m.listeners, func(other *modelListener) bool { return other == l })
	l.killed = how != ErrDrain
	l.stop(how)
	for range m.rand.IntN(6) {
		m.sendSome()
		m.pass(5 * time.Second)
	}
	m.attach(l.topics)
}

func (m *model) freeze(l *modelListener) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.thawed != nil {
		return
	}
	thawed, listenerID, frozenFor := make(chan struct{}), l.runner.ListenerID(), time.Duration(m.rand.IntN(300))*time.Second
	l.thawed = thawed
	m.tasks.Go(func() {
		time.Sleep(10 * time.Second) // the time until the agent notices
		m.agent.hub.SetFrozen(listenerID, true)
		time.Sleep(frozenFor)
		m.agent.hub.SetFrozen(listenerID, false)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.thawed = nil
		close(thawed)
	})
}

func (m *model) act() {
	l := m.listeners[m.rand.IntN(len(m.listeners))]
	switch m.rand.IntN(6) {
	case 0:
		if len(m.listeners) < 5 {
			m.attach(l.topics[m.rand.IntN(len(l.topics)):])
		}
	case 1:
		looker := m.start(nil, Command{}, nil)
		time.AfterFunc(time.Duration(m.rand.IntN(40))*time.Second, func() { looker.stop(ErrDrain) })
	case 2:
		m.replace(l, errors.New("killed"))
	case 3:
		m.replace(l, ErrDrain)
	case 4:
		m.freeze(l)
	case 5:
		l.runner.Update(workers(fmt.Sprint("v", m.rand.Uint32()), 1+m.rand.IntN(3)), false)
	}
}

func (m *model) sendSome() {
	for range m.rand.IntN(8) {
		n := &trace{
			kind:  []string{api.KindPush, api.KindPush, api.KindPush, api.KindSend, api.KindOutbox}[m.rand.IntN(5)],
			topic: []string{configuredTopic, freeTopic, sharedTopic, calmTopic}[m.rand.IntN(4)],
			from:  fmt.Sprint("n", m.rand.IntN(2)), sent: time.Now(),
		}
		if n.topic == configuredTopic || n.topic == freeTopic {
			n.work, n.crashes = time.Duration(m.rand.IntN(4000))*time.Millisecond, m.rand.IntN(25) == 0
		}
		m.send(n)
		synctest.Wait()
	}
}

func (m *model) send(n *trace) {
	m.mu.Lock()
	n.index = len(m.traces)
	body := []byte(fmt.Sprint(n.index))
	m.traces = append(m.traces, n)
	m.mu.Unlock()
	end := func(err error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if !n.ended.IsZero() {
			m.Errorf("message %s has a second result", body)
		}
		n.ended, n.err = time.Now(), err
	}
	h, msg := m.agent.hub, unicast.Message{ID: wirefmt.NewID(1, uint64(n.index)), From: n.from, Topic: n.topic, Body: body}
	switch n.kind {
	case api.KindPush:
		msg.Kind = codec.KindPush
		h.Take(context.Background(), msg, end)
	case api.KindSend:
		msg.Kind = codec.KindSend
		m.tasks.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			defer cancel()
			_, err := h.Handle(ctx, msg)
			end(err)
		})
	default:
		m.tasks.Go(func() {
			stored := outbox.Message{ID: string(body), From: n.from, Topic: n.topic, Body: body}
			err := h.HandleOutbox(context.Background(), nil, stored)
			for attempts := 1; err != nil && attempts < 200; attempts++ {
				time.Sleep(5 * time.Second)
				err = h.HandleOutbox(context.Background(), nil, stored)
			}
			end(err)
		})
	}
}

func (m *model) pass(most time.Duration) {
	time.Sleep(time.Duration(m.rand.Int64N(int64(most))))
	synctest.Wait()
	for _, h := range m.agent.hub.Handlers() {
		if h.ListenerID == m.healthy.runner.ListenerID() && h.Waiting > 0 {
			m.Errorf("P18: %d messages wait for a listener that is well and idle", h.Waiting)
		}
	}
}

// checkPromises checks the delivery guarantees for each message, and returns the number that a worker handled.
func (m *model) checkPromises() (handled int) {
	for i, n := range m.traces {
		fail := func(promise, what string) {
			m.Errorf("%s: %s %d on %s %s: %v; begun %d times", promise, n.kind, i, n.topic, what, n.err, len(n.begun))
		}
		isPrintedInstead := n.printed && n.topic == freeTopic
		switch {
		case n.ended.IsZero():
			fail("P16", "has no result")
		case n.err == nil && n.succeeded == 0 && !isPrintedInstead:
			fail("P15", "counts as handled, and no handler has succeeded")
		case n.err == nil && n.succeeded == 0 && n.kind != api.KindOutbox && len(n.begun) > 0:
			fail("P15", "has failed at its handler, and counts as handled")
		case n.kind != api.KindOutbox && len(n.begun) > 1:
			fail("P3", "has run twice")
		case n.kind != api.KindOutbox && unicast.IsRejection(n.err) && len(n.begun) > 0:
			fail("P5", "was rejected after it had begun")
		case n.topic == calmTopic && (n.err != nil || !n.ended.Equal(n.sent)):
			fail("P18", "had to wait")
		case n.kind == api.KindOutbox && n.err != nil:
			fail("P16", "was never handled")
		case n.kind == api.KindPush && n.err != nil && !n.crashes && (n.sentTo == nil || !n.sentTo.killed):
			fail("P16", "was lost")
		}
		handled += min(n.succeeded, 1)
	}
	return handled
}

func TestModelOfHubAndRunners(t *testing.T) {
	for seed := range testwait.Size(30, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := testwait.Rand(t.Name())
			synctest.Test(t, func(t *testing.T) { playModel(&model{T: t, rand: random, agent: newTestAgent()}) })
		})
	}
}

func playModel(m *model) {
	m.agent.hub.Reserve([]hub.Scope{{Topics: []string{configuredTopic}}})
	m.healthy = m.start([]string{sharedTopic, calmTopic}, workers("well", 1), new(farm))
	m.attach([]string{configuredTopic})
	m.attach([]string{sharedTopic, freeTopic})
	for range 40 {
		m.sendSome()
		m.act()
		m.pass(10 * time.Second)
	}
	time.Sleep(time.Hour)
	for _, l := range m.all {
		l.stop(ErrDrain)
	}
	m.tasks.Wait()
	if handled := m.checkPromises(); handled < len(m.traces)/2 {
		m.Errorf("only %d of %d messages were handled", handled, len(m.traces))
	}
	time.Sleep(time.Hour) // let the hub forget the stopped listeners
	for _, limit := range m.agent.hub.Limits() {
		if limit.Used != 0 {
			m.Errorf("P8: %d of %s stay in use", limit.Used, limit.Name)
		}
	}
}

package jobs

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

var (
	errNoMembers = errors.New("the group has no members")
	errDown      = errors.New("the member is unreachable")
)

// A fakeGroup is a Host whose members are Slots in the same process.
type fakeGroup struct {
	*testing.T
	sender *Sender

	mu        sync.Mutex
	members   []Member
	unfetched []Member // FetchMembers adds them to members
	workers   map[string]*fakeMember
	changed   await.Notifier
	begun     []string // the labels of the jobs, in the order in which their handlers started
}

type fakeMember struct {
	Slots
	failing, down     atomic.Bool
	attempts, handled atomic.Int64
	dedicated         sync.Map // of *Slots, for the tickets of a topic
}

func (m *fakeMember) slotsFor(topic string) *Slots {
	if s, ok := m.dedicated.Load(topic); ok {
		return s.(*Slots)
	}
	return &m.Slots
}

// memberRTT is the round trip to every member.
const memberRTT = time.Millisecond

func withGroup(t *testing.T, test func(*fakeGroup)) {
	synctest.Test(t, func(t *testing.T) {
		var tasks await.TaskGroup
		g := &fakeGroup{T: t, workers: make(map[string]*fakeMember)}
		g.sender = NewSender(Config{Host: g, Done: t.Context().Done(), Go: tasks.Start, Warn: func(string, ...any) {}, Tickets: 4, TicketPeers: 64})
		t.Cleanup(func() {
			tasks.Close()
			tasks.Wait()
		})
		test(g)
	})
}

// sleep advances the simulated time, and waits for everything that is then due.
func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (g *fakeGroup) join(name string, slots int) *fakeMember {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := new(fakeMember)
	m.Resize(slots)
	g.workers[name] = m
	g.members = append(g.members, Member{Name: name, Instance: 1})
	g.changed.Notify()
	return m
}

func (g *fakeGroup) leave(name string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members = slices.DeleteFunc(g.members, func(m Member) bool { return m.Name == name })
	g.changed.Notify()
}

func (g *fakeGroup) member(name string) *fakeMember {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.workers[name]
}

func (g *fakeGroup) order() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.Join(g.begun, "")
}

func (g *fakeGroup) Members(string, []string) Membership {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := Membership{Members: slices.Clone(g.members), Changed: g.changed.Next()}
	if len(m.Members) == 0 {
		m.Err = errNoMembers
	}
	if len(g.unfetched) > 0 {
		m.Err = await.ErrNotFetched
	}
	return m
}

func (g *fakeGroup) FetchMembers(context.Context, string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.members, g.unfetched = append(g.members, g.unfetched...), nil
}

func (g *fakeGroup) Probe(member string) Result {
	time.Sleep(memberRTT)
	if g.member(member).down.Load() {
		return Result{Verdict: Unreachable, Err: errDown}
	}
	return Result{RTT: memberRTT, Verdict: Answered}
}

func (g *fakeGroup) CallQueue(member string, _ Route, job wirefmt.Job, request wirefmt.Line, _ Terms) (wirefmt.LineAnswer, Result) {
	slots, id, r := g.member(member).slotsFor(job.Topic), TicketID{"sender", job.Ticket}, g.Probe(member)
	if r.Verdict != Answered {
		return wirefmt.LineAnswer{}, r
	}
	if request.Release {
		time.Sleep(time.Microsecond) // it must not overtake a ticket that was sent at the same instant
		slots.Release(id, int(request.Slots))
		return wirefmt.LineAnswer{}, r
	}
	t := &Ticket{TicketID: id, Group: job.Group, Want: int(request.Slots), RTT: memberRTT, Sender: g.Context(), MayShare: request.MayShare}
	if shared := slots.Enqueue(t); shared != 0 {
		return wirefmt.LineAnswer{Shared: shared}, r
	}
	select {
	case n := <-t.Granted():
		return wirefmt.LineAnswer{Slots: uint8(n)}, r
	case <-g.Context().Done():
		return wirefmt.LineAnswer{}, r
	}
}

// deliver makes one attempt to run a job whose handler takes the given time.
func (g *fakeGroup) deliver(a *Attempt, label string, takes time.Duration) *Result {
	m, r := g.member(a.Member()), g.Probe(a.Member())
	m.attempts.Add(1)
	if r.Verdict != Answered {
		return &r
	}
	admission, ok := m.Admit(TicketID{"sender", a.Ticket()}, 0, memberRTT)
	if !ok {
		r.Verdict, r.Err = Full, peer.ErrBusy
		return &r
	}
	if admission.Granted != nil {
		<-admission.Granted
	}
	g.mu.Lock()
	g.begun = append(g.begun, label)
	g.mu.Unlock()
	time.Sleep(takes)
	m.Finish(takes)
	m.handled.Add(1)
	r.Capacity = m.Capacity(memberRTT)
	if m.failing.Load() {
		r.Verdict = Failed
	}
	return &r
}

func (g *fakeGroup) queue(topic string) *Queue {
	return g.sender.Queue(Key{Group: "workers", Topic: topic})
}

func (g *fakeGroup) waitAMinute() (context.Context, context.CancelFunc) {
	return context.WithTimeout(g.Context(), time.Minute)
}

// run repeats the attempts of a job until a handler has run.
func (g *fakeGroup) run(j Job, label string, takes time.Duration) error {
	q := g.queue("topic")
	defer q.Release()
	for {
		if err := q.Next(&j, g.waitAMinute); err != nil {
			return err
		}
		r := g.deliver(&j.Attempt, label, takes)
		q.Finish(&j.Attempt, r)
		if r.Verdict == Answered || r.Verdict == Failed {
			return nil
		}
	}
}

// runSeries runs n jobs one after another.
func (g *fakeGroup) runSeries(n int, j Job) {
	g.Helper()
	for range n {
		if err := g.run(j, "", 10*time.Millisecond); err != nil {
			g.Fatal(err)
		}
	}
}

func (g *fakeGroup) wantHandled(member string, want int64) {
	g.Helper()
	if got := g.member(member).handled.Load(); got != want {
		g.Errorf("%s handled %d jobs, want %d", member, got, want)
	}
}

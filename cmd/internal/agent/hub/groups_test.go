package hub

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

// fakeMembership records the groups that the node has entered. Its policy reserves @admins.
type fakeMembership map[string]bool

func (e fakeMembership) Exit(group string) error { delete(e, group); return nil }

func (e fakeMembership) Enter(group string) error {
	if group == "@admins" {
		return cluster.ErrMayNotEnter
	}
	e[group] = true
	return nil
}

func groupHub() (*Hub, fakeMembership) {
	h, in := newTestHub().Hub, fakeMembership{}
	h.member = in
	return h, in
}

// oneSlot attaches an answering listener with one slot.
func oneSlot(h *Hub, topic string, groups ...string) *listener {
	l, _ := h.attach(api.ListenOptions{Topics: []string{topic}, Groups: groups, Answer: true})
	return l
}

// submit starts a send with a one-minute timeout, and returns once the hub blocks.
func submit(t *testing.T, h *Hub, group, topic string) <-chan error {
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := h.Handle(ctx, unicast.Message{Kind: codec.KindSend, Group: group, Topic: topic})
		done <- err
	}()
	synctest.Wait()
	return done
}

func TestMembershipFollowsListeners(t *testing.T) {
	h, in := groupHub()
	h.groups = []string{"@own"}
	one, two := oneSlot(h, "*", "@g", "@own"), oneSlot(h, "*", "@g")
	_, err := h.attach(api.ListenOptions{Groups: []string{"@g", "@new", "@admins"}})
	if f, ok := errors.AsType[*api.Fault](err); !ok || f.Code != api.CodeRefused {
		t.Errorf("reserved group: got %v, want CodeRefused", err)
	}
	if h.detach(one); !in["@g"] || !in["@own"] || in["@new"] {
		t.Errorf("with one listener left: got groups %v, want @g and @own but not @new", in)
	}
	if h.Answer(two.listenerID, api.SeqDrain, api.Answer{}); in["@g"] {
		t.Error("a draining listener keeps the node in its group")
	}
}

func TestJobsStayInTheirGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := groupHub()
		oneSlot(h, "a", "@g")
		other := oneSlot(h, "*")
		_, _ = h.attach(api.ListenOptions{})
		for _, err := range []error{<-submit(t, h, "@g", "b"), h.CheckGroupTopic("@g", "b")} {
			if !errors.Is(err, unicast.ErrNoListener) {
				t.Errorf("got %v, want no listener", err)
			}
		}
		if submit(t, h, "@role=web", "b"); other.load() != 1 {
			t.Error("a message to a tag did not reach the node's listener")
		}
	})
}

func TestSlotsCountAllWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := groupHub()
		offers := func(topic string, want int, when string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for got := range want + 1 {
				release, err := h.Slots("@g", topic).Acquire(ctx)
				if (err == nil) != (got < want) {
					t.Fatalf("%s: slot %d of topic %s: %v; want %d slots", when, got+1, topic, err, want)
				}
				if err == nil {
					defer release()
				}
			}
		}
		wide := oneSlot(h, "*", "@g")
		narrow := oneSlot(h, "a", "@g")
		offers("a", 2, "idle")
		for group, own := range map[string]int{"": 0, "@g": 1} { // the mailbox itself counts a job
			done := submit(t, h, group, "b")
			ev, _ := h.next(wide)
			offers("a", 1, "busy")
			offers("b", own, "busy")
			if err := <-submit(t, h, "@g", "b"); !errors.Is(err, unicast.ErrBusy) {
				t.Errorf("job without a slot: got %v, want ErrBusy", err)
			}
			<-done
			h.next(wide)
			offers("b", 0, "the sender gave up and the command still runs")
			h.Answer(wide.listenerID, ev.Seq, api.Answer{})
			offers("b", 1, "answered")
		}
		if h.detach(wide); len(wide.pools)+len(narrow.pools) != 0 {
			t.Error("pools outlive their listener")
		}
	})
}

func TestDeclinedMessageIsNotDelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, in := groupHub()
		listeners := []*listener{oneSlot(h, "*", "@g"), oneSlot(h, "*", "@g")}
		done := submit(t, h, "@g", "t")
		for i, l := range listeners {
			ev, ok := h.next(l)
			if !ok {
				t.Fatalf("listener %d did not get the message", i)
			}
			h.Answer(l.listenerID, ev.Seq, api.Answer{Err: "broken", Verdict: api.Declined})
			synctest.Wait()
		}
		if err := <-done; !errors.Is(err, unicast.ErrNoListener) || in["@g"] {
			t.Errorf("got %v and groups %v, want ErrNoListener and no @g", err, in)
		}
	})
}

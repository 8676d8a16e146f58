package jobs

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func enqueue(sender context.Context, s *Slots, from string, number uint32) *Ticket {
	t := &Ticket{TicketID: TicketID{from, number}, Want: 1, RTT: memberRTT, Sender: sender}
	s.Enqueue(t)
	return t
}

func isGranted(t *Ticket) bool {
	synctest.Wait()
	return len(t.Granted()) > 0 && <-t.Granted() > 0
}

func TestAcquireWaitsForASlotOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Slots{size: 1}
		acquire := func(want error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if _, err := s.Acquire(ctx, ""); !errors.Is(err, want) {
				t.Fatalf("got %v, want %v", err, want)
			}
		}
		acquire(nil)
		acquire(context.DeadlineExceeded)
		time.AfterFunc(time.Second, func() { s.Finish(0) })
		acquire(nil)
		acquire(context.DeadlineExceeded)
	})
}

func TestMoreTicketsGiveASenderNoMoreTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := new(Slots), t.Context()
		first, second, other := enqueue(ctx, s, "a", 1), enqueue(ctx, s, "a", 2), enqueue(ctx, s, "b", 1)
		s.Resize(2)
		if !isGranted(first) || !isGranted(other) || isGranted(second) {
			t.Error("the two slots did not go to different senders")
		}
	})
}

func TestUnusedReservationPassesToTheNextSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Slots{size: 1}
		connected, disconnect := context.WithCancel(t.Context())
		enqueue(connected, s, "gone", 1)
		slow, last := enqueue(t.Context(), s, "slow", 1), enqueue(t.Context(), s, "last", 1)
		disconnect()
		if !isGranted(slow) || isGranted(last) {
			t.Fatal("the slot of a disconnected sender did not go to the next one")
		}
		sleep(reservationTimeout(memberRTT))
		if !isGranted(last) || !s.AdmitNow(last.TicketID, memberRTT) {
			t.Fatal("the reservation of a slow sender did not expire")
		}
		if a, ok := s.Admit(slow.TicketID, 0, memberRTT); !ok || !a.Late || a.Granted == nil {
			t.Errorf("the late job got %+v, %v; want it admitted as late and queued", a, ok)
		}
	})
}

func TestOnlyShortJobsAreAdmittedAheadOfAFreeSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for takes, want := range map[time.Duration]bool{time.Millisecond: true, time.Second: false} {
			s := &Slots{size: 1}
			s.Admit(TicketID{}, 0, memberRTT)
			s.Finish(takes)
			s.Admit(TicketID{}, 0, memberRTT)
			capacity := s.Capacity(memberRTT)
			a, ok := s.Admit(TicketID{}, 0, memberRTT)
			if ok != want {
				t.Errorf("jobs of %v: got admitted %v, want %v", takes, ok, want)
			}
			if ok && (!s.GiveUp(a) || s.Capacity(memberRTT) != capacity) {
				t.Error("GiveUp did not restore the capacity")
			}
			sleep(time.Second)
			if s.Capacity(memberRTT) != 0 {
				t.Errorf("jobs of %v are admitted behind a stalled handler", takes)
			}
		}
	})
}

package jobs

import (
	"testing"
	"testing/synctest"
	"time"
)

const testRTT = 5 * time.Millisecond

// quickSlots returns one slot whose jobs are known to be quick.
func quickSlots() *Slots { return &Slots{size: 1, mean: 10 * time.Microsecond} }

func grant(t *testing.T, s *Slots, id TicketID, want int, rtt time.Duration) int {
	ticket := &Ticket{TicketID: id, Want: want, RTT: rtt, Sender: t.Context()}
	s.Enqueue(ticket)
	return s.Withdraw(ticket)
}

// arrive admits a job, and returns a function that reports whether it has its slot.
func arrive(s *Slots, id TicketID, position uint8) (hasSlot func() bool) {
	a, admitted := s.Admit(id, position, testRTT)
	return func() bool {
		synctest.Wait()
		select {
		case <-a.Granted:
			return true
		default:
			return admitted && a.Granted == nil
		}
	}
}

func TestJobsStartInTicketAndPositionOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, early, late := quickSlots(), TicketID{"a", 1}, TicketID{"a", 2}
		grant(t, s, early, 2, testRTT)
		grant(t, s, late, 1, testRTT)
		third, second, first := arrive(s, late, 1), arrive(s, early, 2), arrive(s, early, 1)
		jobs := []func() bool{first, second, third}
		for turn := range jobs {
			for i, hasSlot := range jobs {
				if hasSlot() != (i <= turn) {
					t.Fatalf("turn %d: job %d got its slot: %v, want the jobs to start in order", turn, i, hasSlot())
				}
			}
			s.Finish(0)
		}
	})
}

func TestAMissingJobIsAwaitedBrieflyAndOnce(t *testing.T) {
	for name, giveUp := range map[string]func(*Slots, TicketID){
		"late":     func(*Slots, TicketID) { time.Sleep(reorderTime(testRTT)) },
		"released": func(s *Slots, id TicketID) { s.Release(id, 1) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, missing, next, other := quickSlots(), TicketID{"a", 1}, TicketID{"a", 2}, TicketID{"b", 1}
				grant(t, s, missing, 1, testRTT)
				grant(t, s, next, 2, testRTT)
				grant(t, s, other, 1, testRTT)
				if !arrive(s, other, 1)() {
					t.Fatal("a job waits for one of another sender")
				}
				s.Finish(0)
				hasSlot := arrive(s, next, 1)
				if hasSlot() {
					t.Fatal("a job overtook an earlier one")
				}
				giveUp(s, missing)
				if !hasSlot() {
					t.Fatal("the job still waits")
				}
				s.Finish(0)
				if !arrive(s, next, 2)() {
					t.Fatal("the missing job is awaited again")
				}
			})
		})
	}
}

func TestATicketWithoutARoundTripGetsOnlyFreeSlots(t *testing.T) {
	if n := grant(t, quickSlots(), TicketID{"a", 1}, 10, 0); n != 1 {
		t.Errorf("got %d slots, want 1", n)
	}
}

func TestFreeSlotStaysReservedUntilUsedReleasedOrExpired(t *testing.T) {
	notAhead, other := TicketID{"a", 1}, TicketID{"b", 1}
	for name, end := range map[string]func(*testing.T, *Slots){
		"lapsed":   func(*testing.T, *Slots) { time.Sleep(reservationTimeout(0)) },
		"released": func(_ *testing.T, s *Slots) { s.Release(notAhead, 1) },
		"used": func(t *testing.T, s *Slots) {
			if !s.AdmitNow(notAhead, testRTT) {
				t.Fatal("the job was not admitted to its reserved slot")
			}
			s.Finish(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := quickSlots()
				grant(t, s, notAhead, 1, 0)
				grant(t, s, other, 1, testRTT)
				hasSlot := arrive(s, other, 1)
				if hasSlot() {
					t.Fatal("another job has taken the slot")
				}
				end(t, s)
				if !hasSlot() {
					t.Fatal("the slot is still reserved")
				}
			})
		})
	}
}

func TestStoredJobOvertakesOnlyJobsOfOtherSenders(t *testing.T) {
	for from, passes := range map[string]bool{"a": false, "b": true} {
		synctest.Test(t, func(t *testing.T) {
			s, far, near := &Slots{size: 1, mean: time.Millisecond}, TicketID{"a", 1}, TicketID{from, 2}
			for position := range uint8(grant(t, s, far, 20, testRTT)) {
				arrive(s, far, position+1)
			}
			s.Enqueue(&Ticket{TicketID: near, Want: 1, RTT: minRTT, Sender: t.Context()})
			s.Finish(0)
			if began := arrive(s, near, 1)(); began != passes {
				t.Errorf("job of %s: got started %v, want %v", from, began, passes)
			}
		})
	}
}

// A frozen process runs no timers, so its exclusive reservation can be much older than the reservation timeout.
func TestFreezeDoesNotSuspendOvertaking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, notAhead, far, near := &Slots{size: 1, mean: time.Millisecond}, TicketID{"a", 1}, TicketID{"b", 1}, TicketID{"c", 1}
		grant(t, s, notAhead, 1, 0)
		s.reservations[notAhead].since = time.Now().Add(-time.Hour)
		s.Release(notAhead, 1)
		time.Sleep(reservationTimeout(0))

		for position := range uint8(grant(t, s, far, 20, testRTT)) {
			arrive(s, far, position+1)
		}
		s.Enqueue(&Ticket{TicketID: near, Want: 1, Sender: t.Context()})
		s.Finish(0)
		if !s.AdmitNow(near, testRTT) {
			t.Error("the free slot went to a waiting job")
		}
	})
}

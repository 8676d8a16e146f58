// Package testwait lets tests wait for conditions.
//
// A wait has no bound of its own, since any bound is too short for some machine.
// It fails after [Limit], which only turns a hang into a message. In a synctest
// bubble that time is simulated.
package testwait

import (
	"testing"
	"time"
)

// Limit is the time after which a test counts as hanging.
const Limit = 2 * time.Minute

// For polls ok until it reports true. The failure message names what.
func For(t testing.TB, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(Limit)
	for pause := time.Millisecond; !ok(); pause = min(pause+pause/4, 20*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited %v in vain: %s", Limit, what)
		}
		time.Sleep(pause)
	}
}

// Receive returns the next value of ch, or the zero value once ch is closed.
func Receive[T any](t testing.TB, what string, ch <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-ch:
	case <-time.After(Limit):
		t.Fatalf("waited %v in vain: %s", Limit, what)
	}
	return v
}

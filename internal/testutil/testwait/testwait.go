// Package testwait lets tests wait for conditions.
//
// Waits take no timeout, because any timeout is too short for some machine. They fail only after [Limit], which turns
// a hang into an error message. In a synctest bubble that time is simulated.
package testwait

import (
	"testing"
	"time"
)

// Limit is the time after which a test counts as hanging.
const Limit = 2 * time.Minute

// For polls ok until it returns true. what describes the condition in the failure message.
func For(t testing.TB, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(Limit)
	for pause := time.Millisecond; !ok(); pause = min(pause+pause/4, 20*time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after %v waiting for: %s", Limit, what)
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
		t.Fatalf("timed out after %v waiting for: %s", Limit, what)
	}
	return v
}

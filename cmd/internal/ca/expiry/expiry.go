// Package expiry decides when a certificate is close enough to its expiry to warrant a warning. The agent's log,
// package doctor and the commands share it, so that they use the same thresholds.
package expiry

import (
	"time"
)

// Stage classifies how close a certificate is to expiry.
type Stage int

// The stages, in order.
const (
	Far      Stage = iota
	Due            // 30 days are left, or a third of the lifetime if that is less
	Near           // 7 days, or a quarter; the Prometheus alert has the same rule
	Imminent       // a day, or a tenth
	Expired
)

const day = 24 * time.Hour

// Of returns the stage of a certificate. from is zero if it is unknown.
func Of(from, until, now time.Time) Stage {
	switch left, lifetime := until.Sub(now), until.Sub(from); {
	case left < 0:
		return Expired
	case left <= min(day, lifetime/10):
		return Imminent
	case left <= min(7*day, lifetime/4):
		return Near
	case left <= min(30*day, lifetime/3):
		return Due
	}
	return Far
}

// OfCA returns the stage of a CA certificate. It ignores the lifetime, because replacing a CA takes time however
// short-lived it is. until is zero if nothing depends on a CA.
func OfCA(until, now time.Time) Stage {
	if until.IsZero() {
		return Far
	}
	return Of(time.Time{}, until, now)
}

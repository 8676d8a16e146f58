// Package expiry decides when a certificate is close enough to its expiry to warrant a warning. The agent's log,
// package doctor and the commands share it, so that they use the same thresholds.
package expiry

import (
	"time"
)

// Stage classifies how close a certificate is to expiry.
type Stage int

const (
	Far      Stage = iota
	Due            // 30 days are left, or a third of the lifetime if that is less
	Near           // 7 days or a quarter of the lifetime, as in the Prometheus alert
	Imminent       // a day or a tenth of the lifetime
	Expired
)

const day = 24 * time.Hour

// Of returns the stage of a certificate that is valid between from and until. from may be zero if unknown.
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

// OfCA returns the stage of a CA certificate, or Far if until is zero. The thresholds do not shrink with the lifetime,
// because even a short-lived CA takes time to replace.
func OfCA(until, now time.Time) Stage {
	if until.IsZero() {
		return Far
	}
	return Of(time.Time{}, until, now)
}

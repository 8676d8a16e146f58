// Package culprit detects a message that ends every connection on which it is sent, as one does that exceeds the
// receiver's size limit. Resending it would block all later messages.
//
// A network that breaks every connection looks the same at first. After two such connections, the sender therefore
// keeps each new one idle for longer than the last one survived. The message is to blame only if connections survive
// that, and close as soon as the message is written.
package culprit

import (
	"errors"
	"time"
)

// Err is the reason for dropping a message that a Detector has blamed.
var Err = errors.New("the peer closed the connection each time the message was sent, probably because it exceeds the peer's size limit")

const (
	suspectAfter = 2 // consecutive failures after which connections start idle
	blameAfter   = 4

	minIdle    = 500 * time.Millisecond
	idleFactor = 4               // the idle time, relative to how long the last connection survived
	maxDelay   = 5 * time.Second // a connection that survives longer has not rejected the message

	// Rejecting a message takes about the same time on every connection. One that survives maxGrowth times as long as
	// the last one, and longer than maxJitter, has closed for another reason.
	maxGrowth = 2
	maxJitter = minIdle / 2

	forgetAfter = time.Minute // how long after the last failure new connections are affected by it
)

// A Detector observes the connections that resend one queue of messages. The zero value is ready for use. It is not
// safe for concurrent use.
type Detector struct {
	failures int
	survived time.Duration
	failedAt time.Time
}

// A Trial is one connection.
type Trial struct {
	Idle  time.Duration // how long the sender must wait before it writes a message
	began time.Time
}

// Begin starts the trial of a new connection.
func (d *Detector) Begin() Trial {
	t := Trial{began: time.Now()}
	if t.began.Sub(d.failedAt) > forgetAfter {
		*d = Detector{}
	}
	if d.failures >= suspectAfter {
		t.Idle = max(minIdle, idleFactor*d.survived)
	}
	return t
}

// End records that a connection has closed, and reports whether its first message must be dropped. isStuck means that
// this message was not completely written.
func (d *Detector) End(t Trial, isStuck bool) (isBlamed bool) {
	survived := time.Since(t.began) - t.Idle
	if !isStuck || survived < 0 || survived > maxDelay {
		*d = Detector{}
		return false
	}
	if survived > max(maxGrowth*d.survived, maxJitter) {
		d.failures = 0
	}
	d.failures, d.survived, d.failedAt = d.failures+1, survived, time.Now()
	if d.failures < blameAfter || t.Idle == 0 {
		return false
	}
	*d = Detector{}
	return true
}

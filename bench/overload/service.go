package main

import (
	"context"
	"time"
)

// A service specifies what every system implements, and how it is called.
type service struct {
	name, title string

	replicas   int
	workers    int // the limit that the system enforces at each replica, or 0 for none
	newHandler func(replica int) handlerFunc
	capacity   float64 // calls per second

	callers     int  // each has its own connections
	byName      bool // Parley calls the only replica by its name, and not through the group
	deadline    time.Duration
	requestSize int
	linkMbit    int // the rate between the callers and the replicas, or 0 for loopback
}

func (s service) String() string { return s.name }

// A handlerFunc handles one request. The first byte of its reply is the replica's number.
type handlerFunc func(ctx context.Context) (reply []byte, err error)

// A callFunc sends one request and returns the reply. It is safe for concurrent use, and ctx must have a deadline.
type callFunc func(ctx context.Context, body []byte) (reply []byte, err error)

const (
	replicas    = 3
	workers     = 4 // per replica
	handlerTime = 40 * time.Millisecond
	smallBody   = 64

	workerCapacity = float64(time.Second) / float64(handlerTime) // calls per second
)

// limitedGroup is the service of the main table and the chart. Each system knows its bottleneck, the worker limit.
var limitedGroup = service{
	name:        "group",
	replicas:    replicas,
	workers:     workers,
	newHandler:  newWaitingHandler,
	capacity:    replicas * workers * workerCapacity,
	callers:     1,
	deadline:    200 * time.Millisecond,
	requestSize: smallBody,
}

// newWaitingHandler returns a handler that waits for handlerTime, or until its context is cancelled.
func newWaitingHandler(replica int) handlerFunc {
	return func(ctx context.Context) ([]byte, error) {
		select {
		case <-time.After(handlerTime):
			return []byte{byte(replica)}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

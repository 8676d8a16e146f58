package main

import (
	"context"
	"time"
)

// These parameters describe the service that every system implements.
const (
	replicas    = 3
	workers     = 4 // per replica
	handlerTime = 40 * time.Millisecond
	deadline    = 200 * time.Millisecond
	bodySize    = 64

	capacity = replicas * workers * float64(time.Second) / float64(handlerTime) // calls per second
)

// A callFunc sends one request and returns the reply. It is safe for concurrent use, and ctx must have a deadline.
type callFunc func(ctx context.Context, body []byte) (reply []byte, err error)

// work is the handler of every system. It replies with the replica's number.
func work(ctx context.Context, replica int) ([]byte, error) {
	select {
	case <-time.After(handlerTime):
		return []byte{byte(replica)}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

package main

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const kib, mib = 1 << 10, 1 << 20

// bottlenecks are services with one replica and no worker limit, so the systems are not told their capacity.
var bottlenecks = []service{
	linkService("link-1k", "1 KiB requests", 2, kib, smallBody, time.Second),
	linkService("link-16k", "16 KiB requests", 10, 16*kib, smallBody, time.Second),
	throughGroup(linkService("link-16k-group", "16 KiB requests to a group", 10, 16*kib, smallBody, time.Second)),
	linkService("link-16k-replies", "16 KiB replies", 10, smallBody, 16*kib, time.Second),
	linkService("link-1m", "1 MiB requests", 100, mib, smallBody, 2*time.Second),
	linkService("link-1m-replies", "1 MiB replies", 100, smallBody, mib, 2*time.Second),
	queueService("pool-1", "pool, 1 caller", newPoolHandler, poolSize, 1, time.Second),
	queueService("pool-10", "pool, 10 callers", newPoolHandler, poolSize, 10, 2*time.Second),
	queueService("mutex-1", "mutex, 1 caller", newMutexHandler, 1, 1, time.Second),
	queueService("mutex-10", "mutex, 10 callers", newMutexHandler, 1, 10, 2*time.Second),
}

// linkService returns a service whose handler replies immediately, behind a link of mbit Mbit/s in each direction.
func linkService(name, title string, mbit, requestSize, replySize int, deadline time.Duration) service {
	const (
		payloadShare = 1448.0 / 1514 // of a full Ethernet frame with TCP timestamps
		envelope     = 100           // bytes that each message is allowed for its protocol and TLS
	)
	reply := make([]byte, replySize)
	return service{
		name:     name,
		title:    fmt.Sprintf("%s, %d Mbit/s", title, mbit),
		replicas: 1,
		newHandler: func(int) handlerFunc {
			return func(ctx context.Context) ([]byte, error) { return reply, ctx.Err() }
		},
		capacity:    float64(mbit) * 1e6 / 8 * payloadShare / float64(max(requestSize, replySize)+envelope),
		callers:     1,
		byName:      true,
		deadline:    deadline,
		requestSize: requestSize,
		linkMbit:    mbit,
	}
}

func throughGroup(s service) service {
	s.byName = false
	return s
}

// queueService returns a service whose handler queues calls, and works on the given number of them concurrently.
func queueService(name, title string, newHandler func(int) handlerFunc, concurrency, callers int, deadline time.Duration) service {
	return service{
		name:        name,
		title:       title,
		replicas:    1,
		newHandler:  newHandler,
		capacity:    float64(concurrency) * workerCapacity,
		callers:     callers,
		byName:      true,
		deadline:    deadline,
		requestSize: smallBody,
	}
}

const poolSize = 4

// newPoolHandler returns a handler that needs a connection from a pool, and stops when its context is cancelled.
func newPoolHandler(replica int) handlerFunc {
	pool, query := make(chan struct{}, poolSize), newWaitingHandler(replica)
	return func(ctx context.Context) ([]byte, error) {
		if err := waitForWorker(ctx, pool); err != nil {
			return nil, err
		}
		defer func() { <-pool }()
		return query(ctx)
	}
}

// newMutexHandler returns a handler that holds a mutex for handlerTime, and ignores its context.
func newMutexHandler(replica int) handlerFunc {
	var mu sync.Mutex
	return func(context.Context) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		time.Sleep(handlerTime)
		return []byte{byte(replica)}, nil
	}
}

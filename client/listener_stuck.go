package client

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/timeout"
)

// stopTime is how long a handler has to return after its timeout before it counts as stuck. The agent waits equally long.
const stopTime = 6 * time.Second

// activeHandlers tracks the running handlers of a Listener across its connections.
type activeHandlers struct {
	mu    sync.Mutex
	jobs  map[string]bool // IDs of stored messages
	stuck int
}

func (a *activeHandlers) isRunning(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.jobs[id]
}

// handlerCall is one call of a handler. It counts in Listener.handlers until it returns or is stuck.
type handlerCall struct {
	l       *Listener
	id      string
	timer   *time.Timer // nil for a subscription, which has no timeout
	release func()      // removes the call from Listener.handlers, once

	hasReturned, isStuck bool // guarded by activeHandlers.mu
}

// beginCall registers a call of the handler. The caller must call returned and then release.
func (l *Listener) beginCall(m *Message) *handlerCall {
	l.handlers.Add(1)
	call := &handlerCall{l: l, id: m.ID, release: sync.OnceFunc(l.handlers.Done)}
	l.active.mu.Lock()
	defer l.active.mu.Unlock()
	if m.Kind == api.KindOutbox {
		l.active.jobs[m.ID] = true
	}
	if !l.isSubscription {
		call.timer = time.AfterFunc(cmp.Or(l.opts.Timeout, timeout.Default), call.timedOut)
	}
	return call
}

func (c *handlerCall) timedOut() {
	c.l.active.mu.Lock()
	defer c.l.active.mu.Unlock()
	if !c.hasReturned {
		c.timer = time.AfterFunc(stopTime, c.giveUp)
	}
}

func (c *handlerCall) returned() {
	a := &c.l.active
	a.mu.Lock()
	defer a.mu.Unlock()
	c.hasReturned = true
	delete(a.jobs, c.id)
	if c.timer != nil {
		c.timer.Stop()
	}
	if c.isStuck {
		a.stuck--
	}
}

// giveUp marks the call as stuck, so that the listener can stop without it.
func (c *handlerCall) giveUp() {
	a := &c.l.active
	a.mu.Lock()
	if c.hasReturned {
		a.mu.Unlock()
		return
	}
	c.isStuck = true
	a.stuck++
	allStuck := a.stuck == c.l.opts.Slots
	a.mu.Unlock()
	if allStuck {
		c.l.failStuck()
	}
	c.release()
}

// failStuck stops a listener that has no usable slot. If the program does not watch Done, nothing would restart the
// listener, so it stays registered in case a handler returns.
func (l *Listener) failStuck() {
	err := newError(api.CodeTimeout, "", fmt.Sprintf("the listener for %q is stuck: every slot is occupied by a handler that has not "+
		"returned after its timeout; restart the process, and make the handler honor its context", l.opts.Topics[0]), context.DeadlineExceeded)
	l.log.Error("a Parley listener is stuck", "err", err)
	if l.isWatched.Load() || l.draining.Err() != nil {
		l.stuckErr.Store(err)
		l.drain()
		l.beginAbort()
	}
}

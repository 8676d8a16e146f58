package roles

import (
	"log"
	"time"
)

const (
	topic   = "job"
	group   = "workers"
	timeout = time.Minute

	// prefetch is how many jobs a JetStream or Redis worker requests at a time, even if it has fewer slots.
	prefetch = 64
)

// Driver selects a client library.
type Driver string

const (
	Agent     Driver = "agent"    // package client
	Embedded  Driver = "embedded" // package parley
	JetStream Driver = "jetstream"
	Redis     Driver = "redis"
)

// queue is a connection to a queue of stored jobs.
type queue interface {
	// create creates the queue, if the system needs that.
	create()

	// put stores a job, and returns when it is synced.
	put(body []byte) error

	// isEmpty reports whether every job has been removed.
	isEmpty() bool

	// take arranges for handle to be called for the next count jobs, and returns without waiting for them.
	// Every call passes the same slots and handle.
	take(count, slots int, handle func(body []byte))

	// leave stops the delivery of jobs until the next take.
	leave()
}

func connect(config Config) queue {
	switch config.Driver {
	case Agent:
		return connectAgent(config)
	case Embedded:
		return startNode(config)
	case JetStream:
		return connectJetStream(config)
	case Redis:
		return connectRedis(config)
	}
	log.Panicf("unknown driver %q", config.Driver)
	return nil
}

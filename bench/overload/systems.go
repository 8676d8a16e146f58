package main

import (
	"context"
	"log"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	loopback     = "127.0.0.1"
	group        = "workers"
	topic        = "work"
	parleyName   = "parley"
	startTimeout = 30 * time.Second
)

// A setup is what a process needs to serve or call a service.
type setup struct {
	service
	dir string // of the identities
	ip  string // of the process
}

func (at setup) anyPort() string { return at.ip + ":0" }

// A system is one implementation of a service.
type system struct {
	name, title string
	style       string // CSS classes in the chart

	serve   func(at setup) (addr string) // starts all replicas, in a child process
	connect func(at setup, name, addr string) (call callFunc, disconnect func())
}

var allSystems = []system{
	{parleyName, "Parley", "parley", serveParley, connectParley},
	{"grpc", "gRPC, waiting", "grpc", serveGRPC(waitForWorker), connectGRPC},
	{"grpc-reject", "gRPC, rejecting", "grpc dashed", serveGRPC(rejectIfBusy), connectGRPC},
	{"nats", "NATS queue group", "nats", serveNATS(defaultQueue), connectNATS},
	{"nats-short", "NATS, short queue", "nats dashed", serveNATS(shortQueue), connectNATS},
}

func (s system) String() string { return s.name }

// start starts the replicas of limitedGroup in a child process, and a caller in this one.
func (s system) start(dir string) (call callFunc, stop func()) {
	addr, stopReplicas := rig.SpawnCommand(job{System: s.name, Service: limitedGroup.name, Dir: dir, IP: loopback}.command(replicasRole))
	call, disconnect := s.connectToAll(setup{limitedGroup, dir, loopback}, callerName(0), addr)
	return call, func() {
		disconnect()
		stopReplicas()
	}
}

// connectToAll connects a caller, and returns when every replica has answered a call.
func (s system) connectToAll(at setup, name, addr string) (call callFunc, disconnect func()) {
	call, disconnect = s.connect(at, name, addr)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	answered := map[byte]bool{}
	for len(answered) < at.replicas {
		reply, err := call(ctx, nil)
		if err != nil {
			log.Panicf("%s: only %d of %d replicas answered: %v", s, len(answered), at.replicas, err)
		}
		answered[reply[0]] = true
	}
	return call, disconnect
}

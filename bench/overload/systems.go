package main

import (
	"context"
	"log"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

const (
	anyPort      = "127.0.0.1:0"
	group        = "workers"
	topic        = "work"
	parleyName   = "parley"
	startTimeout = 30 * time.Second
)

// A system is one implementation of the service. In its functions, dir is the directory of the identities.
type system struct {
	name, title string
	style       string // CSS classes in the chart

	serve   func(dir string) (addr string) // starts all replicas, in a child process
	connect func(dir, addr string) (call callFunc, disconnect func())
}

var allSystems = []system{
	{parleyName, "Parley", "parley", serveParley, connectParley},
	{"grpc", "gRPC, waiting", "grpc", serveGRPC(waitForWorker), connectGRPC},
	{"grpc-reject", "gRPC, rejecting", "grpc dashed", serveGRPC(rejectIfBusy), connectGRPC},
	{"nats", "NATS queue group", "nats", serveNATS(defaultQueue), connectNATS},
	{"nats-short", "NATS, short queue", "nats dashed", serveNATS(shortQueue), connectNATS},
}

func (s system) String() string { return s.name }

// serveIfChild runs a system's replicas if args are those of a child process, and otherwise returns.
func serveIfChild(args []string) {
	if len(args) == 3 && args[0] == "replicas" {
		rig.Serve(rig.Choose(allSystems, args[1])[0].serve(args[2]))
	}
}

// start starts the replicas and a caller, and returns when every replica has answered a call.
func (s system) start(dir string) (call callFunc, stop func()) {
	addr, stopReplicas := rig.Spawn("replicas", s.name, dir)
	call, disconnect := s.connect(dir, addr)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	answered := map[byte]bool{}
	for len(answered) < replicas {
		reply, err := call(ctx, nil)
		if err != nil {
			log.Panicf("%s: only %d of %d replicas answered: %v", s, len(answered), replicas, err)
		}
		answered[reply[0]] = true
	}
	return call, func() {
		disconnect()
		stopReplicas()
	}
}

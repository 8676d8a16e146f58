package main

import (
	"encoding/json"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/bench/internal/profile"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// A child is a process that has one role.
type child struct {
	identities string // the directory of all identities
	peer       string // the address to connect to

	address    string
	operations map[string]func() error

	received atomic.Int64
	bursts   chan struct{} // receives when all receivers have handled another burst
}

var roles = map[string]func(*child){
	"parley-receivers": (*child).startParleyReceivers,
	"parley-sender":    (*child).startParleySender,
	"nats-server":      (*child).startNATSServer,
	"nats-receivers":   (*child).startNATSReceivers,
	"nats-sender":      (*child).startNATSSender,
}

// serve starts a role, and carries out the parent's orders.
func serve(role, identities, peer string) {
	c := &child{identities: identities, peer: peer, bursts: make(chan struct{}, 1)}
	roles[role](c)
	stopProfile := profile.Start()
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var order []string
		if orders.Decode(&order) != nil {
			return
		}
		var answer any
		switch order[0] {
		case "address":
			answer = c.address
		case "call":
			answer = repeat(c.operations[order[1]], rig.Must(time.ParseDuration(order[2])))
		case "send":
			for range burst {
				rig.Check(c.operations[order[1]]())
			}
		case "await":
			<-c.bursts
		case "finish":
			stopProfile()
		}
		rig.Check(answers.Encode(answer))
	}
}

// repeat makes concurrent calls for d, and returns their number.
func repeat(call func() error, d time.Duration) int64 {
	var count atomic.Int64
	var all sync.WaitGroup
	begun := time.Now()
	for range callers {
		all.Go(func() {
			for time.Since(begun) < d {
				rig.Check(call())
				count.Add(1)
			}
		})
	}
	all.Wait()
	return count.Load()
}

func (c *child) countOneWay() {
	if c.received.Add(1)%(burst*nodes) == 0 {
		c.bursts <- struct{}{}
	}
}

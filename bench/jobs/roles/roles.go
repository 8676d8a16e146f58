// Package roles is the Go producer and the Go worker of the jobs benchmark. Each runs in a separate process.
//
// They take the same orders as roles.py. A failure panics, and the benchmark shows the process's output.
package roles

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// Config describes the process of a producer or a worker.
type Config struct {
	Driver Driver
	Size   int // of a job, in bytes

	Callers, Slots int

	Addr    string // the agent's socket, the server's URL, or the gossip address of the embedded producer
	Program string // the parley program, for [Agent]

	Identity, DataDir string // directories, for [Embedded]
	IsSeed            bool   // whether the embedded node listens at Addr instead of joining it
}

// Run carries out the orders of a [rig.Client] until standard input is closed.
func Run(config Config) {
	q := connect(config)
	p, w := newProducer(q, config.Size), newWorker(q, config.Size)
	orders, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var o order
		err := orders.Decode(&o)
		if errors.Is(err, io.EOF) {
			return
		}
		rig.Check(err)
		rig.Check(answers.Encode(o.carryOut(p, w)))
	}
}

// order is a name followed by numbers.
type order []any

func (o order) count(i int) int { return int(o[i].(float64)) }

func (o order) duration(i int) time.Duration {
	return time.Duration(o[i].(float64) * float64(time.Second))
}

func (o order) carryOut(p *producer, w *worker) (answer any) {
	switch o[0] {
	case "create":
		p.queue.create()
	case "put":
		p.put(o.count(1), o.count(2), o.duration(3))
	case "await_empty":
		rig.Await("an empty queue", p.queue.isEmpty)
	case "begin":
		w.begin(o.count(1), o.count(2), o.duration(3))
	case "finish":
		return w.finish()
	case "verify":
		rig.Check(w.verify())
	case "leave":
		w.queue.leave()
	default:
		log.Panicf("unknown order %v", o)
	}
	return nil
}

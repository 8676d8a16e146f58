package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The roles of the Go client program. load.py has the same ones, with the same arguments. A role that
// measures prints the number of all its messages, its figure, and the number of messages that were lost.

// runService answers each request with its body, until SIGTERM. Arguments: protocol, address.
func runService(args []string) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	connect(args[0], args[1]).serveEcho()
	fmt.Println("ready")
	<-ctx.Done()
}

// runCaller makes requests from concurrent goroutines. Arguments: protocol, address, receiver, size, seconds, callers.
func runCaller(args []string) {
	c, to, body, span := connect(args[0], args[1]), args[2], bodyOf(args[3]), secondsOf(args[4])
	callers := rig.Must(strconv.Atoi(args[5]))
	request := func() { expectBody(c.request(to, body), body) }
	c.awaitService(to)
	warm := repeat(callers, span, request)
	if callers == 1 {
		var times figures.Series
		count := repeat(1, span, func() {
			begun := time.Now()
			request()
			times = append(times, float64(time.Since(begun))/1e3)
		})
		fmt.Println(warm+count, times.Median(), 0)
		return
	}
	begun := time.Now()
	count := repeat(callers, span, request)
	fmt.Println(warm+count, float64(count)/time.Since(begun).Seconds(), 0)
}

// runPublisher sends as fast as the library allows, and rates the messages that arrive. kind is "loop", "publish",
// "push" or "broadcast". Arguments: protocol, the publisher's address, the subscriber's, size, seconds, option.
func runPublisher(kind string, args []string) {
	publisher, subscriber, body, span := connect(args[0], args[1]), connect(args[0], args[2]), bodyOf(args[3]), secondsOf(args[4])
	bodies := [][]byte{body}
	if args[5] == varyingSizes {
		bodies = bodiesAround(body)
	}
	receive, send, callers := subscriber.subscribe, publisher.publish, manyCallers
	switch kind {
	case "loop":
		send, callers = publisher.publishAsync, 1
		bodies = slices.Repeat(bodies, max(1, 64/len(bodies))) // so that reading the clock does not slow the loop
	case "push":
		receive, send = subscriber.listen, publisher.push
	case "broadcast":
		receive, send = subscriber.listen, publisher.broadcast
	}
	var arrived atomic.Int64
	longest := slices.MaxFunc(bodies, func(a, b []byte) int { return len(a) - len(b) })
	receive(func(got []byte) {
		if args[5] == varyingSizes {
			expectBody(got, longest[:min(len(got), len(longest))])
		} else {
			expectBody(got, body)
		}
		arrived.Add(1)
	})
	var sent int64
	flood := func() (rate float64) {
		begun, before := time.Now(), arrived.Load()
		count := int64(len(bodies)) * repeat(callers, span, func() {
			for _, body := range bodies {
				send(body)
			}
		})
		publisher.flush()
		sent += count
		last := awaitArrivals(&arrived, before+count)
		return float64(arrived.Load()-before) / last.Sub(begun).Seconds()
	}
	flood()
	rate := flood()
	fmt.Println(sent, rate, sent-arrived.Load())
}

// lossTimeout is the silence after which the messages that have not arrived count as lost.
const lossTimeout = 2 * time.Second

// awaitArrivals waits until arrived reaches want or stops growing, and returns when it last grew.
func awaitArrivals(arrived *atomic.Int64, want int64) (last time.Time) {
	last = time.Now()
	for seen := arrived.Load(); seen < want && time.Since(last) < lossTimeout; {
		time.Sleep(time.Millisecond)
		if n := arrived.Load(); n > seen {
			seen, last = n, time.Now()
		}
	}
	return last
}

// repeat makes each of the callers call f until span has passed, and at least once. It returns the number of calls.
func repeat(callers int, span time.Duration, f func()) int64 {
	var total atomic.Int64
	var running sync.WaitGroup
	end := time.Now().Add(span)
	for range callers {
		running.Go(func() {
			var calls int64
			for ; calls == 0 || time.Until(end) > 0; calls++ {
				f()
			}
			total.Add(calls)
		})
	}
	running.Wait()
	return total.Load()
}

func expectBody(got, want []byte) {
	if !bytes.Equal(got, want) {
		log.Fatalf("wrong body: %.100q", got)
	}
}

func bodyOf(size string) []byte {
	const piece = `{"item":"green tea","count":12},`
	return slices.Repeat([]byte(piece), rig.Must(strconv.Atoi(size))/len(piece))
}

// bodiesAround returns 64 bodies from half the size of body to one and a half times, in an irregular order.
func bodiesAround(body []byte) (bodies [][]byte) {
	long := slices.Repeat(body, 2)
	for i := range 64 {
		bodies = append(bodies, long[:len(body)/2+len(body)*(i*37%64)/64])
	}
	return bodies
}

func secondsOf(text string) time.Duration { return rig.Must(time.ParseDuration(text + "s")) }

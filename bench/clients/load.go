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

// The roles of the Go client program. load.py has the same ones, with the same arguments.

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
		fmt.Println(warm+count, times.Median())
		return
	}
	begun := time.Now()
	count := repeat(callers, span, request)
	fmt.Println(warm+count, float64(count)/time.Since(begun).Seconds())
}

// runPublisher counts the messages that arrive. kind is "publish", "push" or "broadcast".
// Arguments: protocol, the publisher's address, the subscriber's, size, seconds.
func runPublisher(kind string, args []string) {
	publisher, subscriber, body, span := connect(args[0], args[1]), connect(args[0], args[2]), bodyOf(args[3]), secondsOf(args[4])
	inFlight := make(chan struct{}, min(8192, 2<<20/len(body))) // few enough that neither system drops a message
	var arriving sync.WaitGroup
	receive, send := subscriber.subscribe, publisher.publish
	switch kind {
	case "push":
		receive, send = subscriber.listen, publisher.push
	case "broadcast":
		receive, send = subscriber.listen, publisher.broadcast
	}
	receive(func(got []byte) {
		expectBody(got, body)
		<-inFlight
		arriving.Done()
	})
	flood := func() int64 {
		defer arriving.Wait()
		return repeat(manyCallers, span, func() {
			inFlight <- struct{}{}
			arriving.Add(1)
			send(body)
		})
	}
	warm := flood()
	begun := time.Now()
	count := flood()
	fmt.Println(warm+count, float64(count)/time.Since(begun).Seconds())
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

func secondsOf(text string) time.Duration { return rig.Must(time.ParseDuration(text + "s")) }

package main

import (
	"bytes"
	"fmt"
	"log"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The roles of the Go client program. load.py has the same ones, with the same arguments.

// runService answers each request with its body. Arguments: protocol, address.
func runService(args []string) {
	c := dial(args[0], args[1])
	c.serve()
	fmt.Println("ready")
	for {
		c.answer(c.next())
	}
}

// runCaller keeps requests outstanding. Arguments: protocol, address, receiver, size, seconds, outstanding.
func runCaller(args []string) {
	c, to, body, span := dial(args[0], args[1]), args[2], bodyOf(args[3]), secondsOf(args[4])
	outstanding := rig.Must(strconv.Atoi(args[5]))
	c.awaitService(to)
	warm, _ := call(c, to, body, outstanding, span)
	begun := time.Now()
	count, times := call(c, to, body, outstanding, span)
	figure := float64(count) / time.Since(begun).Seconds()
	if outstanding == 1 {
		figure = times.Median()
	}
	fmt.Println(warm+count, figure)
}

// call returns the number of requests, and the microseconds of each if they were lone.
func call(c client, to string, body []byte, outstanding int, span time.Duration) (sent int, times figures.Series) {
	last := time.Now()
	end := last.Add(span)
	for ; sent < outstanding; sent++ {
		c.request(sent, to, body)
	}
	for answered := 0; answered < sent; answered++ {
		if _, reply := c.next(); !bytes.Equal(reply, body) {
			log.Fatalf("a wrong reply: %.100q", reply)
		}
		now := time.Now()
		if outstanding == 1 {
			times, last = append(times, float64(now.Sub(last))/1e3), now
		}
		if now.Before(end) {
			c.request(sent, to, body)
			sent++
		}
	}
	return sent, times
}

// runPublisher counts the messages that arrive. Arguments: protocol, the publisher's address, the subscriber's, size, seconds.
func runPublisher(args []string) {
	publisher, subscriber, body, span := dial(args[0], args[1]), dial(args[0], args[2]), bodyOf(args[3]), secondsOf(args[4])
	subscriber.subscribe()
	warm := flood(publisher, subscriber, body, span)
	begun := time.Now()
	count := flood(publisher, subscriber, body, span)
	fmt.Println(warm+count, float64(count)/time.Since(begun).Seconds())
}

func flood(publisher, subscriber client, body []byte, span time.Duration) (count int) {
	burst := min(1024, 256<<10/len(body))
	underWay := make(chan struct{}, 7) // one more is being received
	go func() {
		defer close(underWay)
		for end := time.Now().Add(span); time.Now().Before(end); {
			underWay <- struct{}{}
			for range burst {
				publisher.publish(body)
			}
			publisher.flush()
		}
	}()
	for range underWay {
		for range burst {
			seq, got := subscriber.next()
			if !bytes.Equal(got, body) {
				log.Fatalf("a wrong message: %.100q", got)
			}
			if len(seq) > 0 {
				subscriber.answer(seq, nil)
			}
		}
		count += burst
	}
	return count
}

func bodyOf(size string) []byte {
	const piece = `{"item":"green tea","count":12},`
	return slices.Repeat([]byte(piece), rig.Must(strconv.Atoi(size))/len(piece))
}

func secondsOf(text string) time.Duration { return rig.Must(time.ParseDuration(text + "s")) }

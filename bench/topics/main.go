// Topics measures package pubsub beside core NATS on loopback, in interleaved rounds, and prints the medians.
//
//	go run -C bench ./topics
//
// The publisher is this process. Each subscribing node is a process with one Parley node or one NATS
// connection, and the NATS server is another. A node reports through a pipe when all its subscribers have
// handled a marked message. The publisher stays at most four marks ahead, and a lost message ends the run.
// Latency is the time from a lone Publish until all nodes have reported, so it includes that pipe.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	topic      = "bench"
	marksAhead = 4
)

var (
	rounds = flag.Int("rounds", 3, "rounds of each measurement")
	length = flag.Duration("time", 250*time.Millisecond, "of one round")
	shapes = flag.String("shapes", "1/1,8/1,64/1,8/8,64/8", "subscribers in all / nodes")
	ctx    = context.Background()
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// contender is a system under test.
type contender struct {
	name string
	// open starts the publisher, in this process. Subscribers connect to addr.
	open func() (addr string, send sendFunc, stop func())
	// subscribe starts a node with n subscribers, in a child process.
	subscribe func(addr string, n int)
}

// sendFunc publishes body n times. Its first eight bytes are mark in the last message, and zero before.
type sendFunc func(body []byte, n int, mark uint64)

func main() {
	if flag.Parse(); flag.NArg() == 3 {
		fmt.Println(play(flag.Arg(0), flag.Arg(1), must(strconv.Atoi(flag.Arg(2)))))
		must(io.Copy(io.Discard, os.Stdin)) // ends with the parent
		return
	}
	fmt.Print("| subscribers | nodes | bytes |")
	for _, unit := range []string{"msg/s", "µs"} {
		for _, c := range contenders {
			fmt.Printf(" %s %s |", c.name, unit)
		}
	}
	fmt.Println("\n|" + strings.Repeat(" ---: |", 3+2*len(contenders)))
	for shape := range strings.SplitSeq(*shapes, ",") {
		var subscribers, nodes int
		must(fmt.Sscanf(shape, "%d/%d", &subscribers, &nodes))
		compare(subscribers, nodes)
	}
}

// play starts the role of a child process, and returns the address of a server.
func play(role, addr string, subscribers int) string {
	for _, c := range contenders {
		if c.name == role {
			c.subscribe(addr, subscribers)
			return ""
		}
	}
	return serveNATS()
}

func compare(subscribers, nodes int) {
	systems := make([]system, len(contenders))
	for i, c := range contenders {
		addr, send, stop := c.open()
		defer stop()
		systems[i].publish = send
		for range nodes {
			node := start(c.name, addr, subscribers/nodes)
			defer node.stop()
			systems[i].nodes = append(systems[i].nodes, node)
		}
	}
	for _, size := range []int{64, 1 << 10, 64 << 10} {
		perMark := min(1<<20/size, 16<<20/size/subscribers, 1<<16/subscribers)
		rates, latencies := make([][]float64, len(systems)), make([][]float64, len(systems))
		for turn := range len(systems) * *rounds {
			i := (turn + turn/len(systems)) % len(systems) // each goes first in turn
			latencies[i] = append(latencies[i], systems[i].latency(make([]byte, size)))
			rates[i] = append(rates[i], systems[i].rate(make([]byte, size), perMark))
		}
		fmt.Printf("| %d | %d | %d |", subscribers, nodes, size)
		for _, figures := range slices.Concat(rates, latencies) {
			fmt.Printf(" %.0f |", median(figures))
		}
		fmt.Println()
	}
}

func median(v []float64) float64 {
	slices.Sort(v)
	return v[len(v)/2]
}

type system struct {
	publish sendFunc
	nodes   []child
	sent    uint64
}

// send publishes n messages and marks the last with its number.
func (s *system) send(body []byte, n int) {
	s.sent += uint64(n)
	s.publish(body, n, s.sent)
}

func (s *system) awaitMark() {
	for _, c := range s.nodes {
		must(c.out.ReadByte())
	}
}

func (s *system) rate(body []byte, perMark int) float64 {
	began, marks := time.Now(), 0
	for ; marks < marksAhead || time.Since(began) < *length; marks++ {
		if marks >= marksAhead {
			s.awaitMark()
		}
		s.send(body, perMark)
	}
	for range marksAhead {
		s.awaitMark()
	}
	return float64(marks*perMark) / time.Since(began).Seconds()
}

func (s *system) latency(body []byte) float64 {
	var all []float64
	for began := time.Now(); len(all) < 9 || time.Since(began) < *length/5; {
		t := time.Now()
		s.send(body, 1)
		s.awaitMark()
		all = append(all, float64(time.Since(t).Microseconds()))
	}
	return median(all)
}

type child struct {
	addr string
	out  *bufio.Reader
	stop func()
}

func start(role, addr string, subscribers int) child {
	cmd := exec.Command(must(os.Executable()), role, addr, strconv.Itoa(subscribers))
	cmd.Stderr = os.Stderr
	in, out := must(cmd.StdinPipe()), bufio.NewReader(must(cmd.StdoutPipe()))
	check(cmd.Start())
	return child{strings.TrimSpace(must(out.ReadString('\n'))), out, func() { in.Close(); check(cmd.Wait()) }}
}

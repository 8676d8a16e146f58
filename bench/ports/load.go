package main

import (
	"fmt"
	"io"
	"log"
	"net"
	"sync"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The first byte of a connection tells the server what to do with the others.
const (
	echo  = 'e'
	count = 'c' // it answers the end with their number
)

// startServer returns the address of a server that runs as long as this program.
func startServer() string {
	l := rig.Must(net.Listen("tcp", "127.0.0.1:0"))
	go serve(l)
	return l.Addr().String()
}

func serve(l net.Listener) {
	for {
		go answer(rig.Must(l.Accept()))
	}
}

func answer(conn net.Conn) {
	defer conn.Close()
	var mode [1]byte
	_, _ = conn.Read(mode[:])
	plain := struct{ io.ReadWriter }{conn} // so that io.CopyBuffer uses its buffer
	if mode[0] == echo {
		_, _ = io.Copy(plain, plain)
		return
	}
	n, _ := io.CopyBuffer(struct{ io.Writer }{io.Discard}, plain, make([]byte, 256<<10))
	fmt.Fprintln(conn, n)
}

// answers reports whether a byte comes from addr.
func answers(addr string) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	_, _ = conn.Write([]byte{echo, 0})
	_, err = io.ReadFull(conn, make([]byte, 1))
	return err == nil
}

func dial(addr string, mode byte) *net.TCPConn {
	conn := rig.Must(net.Dial("tcp", addr)).(*net.TCPConn)
	rig.Check(conn.SetDeadline(time.Now().Add(5 * time.Minute)))
	rig.Must(conn.Write([]byte{mode}))
	return conn
}

func exchange(conn net.Conn) {
	var b [64]byte
	rig.Must(conn.Write(b[:]))
	rig.Must(io.ReadFull(conn, b[:]))
}

// medianTime repeats do for d, and returns microseconds.
func medianTime(d time.Duration, do func()) float64 {
	var times figures.Series
	for end := time.Now().Add(d); len(times) == 0 || time.Now().Before(end); {
		begun := time.Now()
		do()
		times = append(times, time.Since(begun).Seconds()*1e6)
	}
	return times.Median()
}

func roundTrip(addr string, d time.Duration) float64 {
	conn := dial(addr, echo)
	defer conn.Close()
	exchange(conn)
	return medianTime(d, func() { exchange(conn) })
}

func newConnection(addr string, d time.Duration) float64 {
	return medianTime(d/4, func() {
		conn := dial(addr, echo)
		defer conn.Close()
		exchange(conn)
	})
}

func throughput(addr string, d time.Duration) float64 {
	conn := dial(addr, count)
	defer conn.Close()
	time.Sleep(60 * time.Millisecond) // for the handshakes
	block := make([]byte, 256<<10)
	var sent, arrived int
	begun := time.Now()
	for time.Since(begun) < d {
		sent += rig.Must(conn.Write(block))
	}
	rig.Check(conn.CloseWrite())
	rig.Must(fmt.Fscanln(conn, &arrived))
	if arrived != sent {
		log.Panicf("%d of %d bytes have arrived through %s", arrived, sent, addr)
	}
	return float64(sent) / 1e6 / time.Since(begun).Seconds()
}

// memory returns by how many MiB the peaks of the two agents exceed their sizes at the start.
func memory(s *system, n int) (idle, busy [2]int) {
	conns := make([]net.Conn, n)
	growthAfter := func(do func(i int)) (growth [2]int) {
		var all sync.WaitGroup
		for i := range conns {
			all.Go(func() { do(i) })
		}
		all.Wait()
		for i, agent := range s.agents {
			growth[i] = agent.PeakMemory() - agent.atStart
		}
		return growth
	}
	idle = growthAfter(func(i int) {
		conns[i] = dial(s.addr, echo)
		exchange(conns[i])
	})
	block := make([]byte, 1<<20)
	busy = growthAfter(func(i int) {
		go conns[i].Write(block)
		rig.Must(io.CopyN(io.Discard, conns[i], int64(len(block))))
	})
	for _, conn := range conns {
		rig.Check(conn.Close())
	}
	return idle, busy
}

package main

import (
	"encoding/binary"
	"io"
	"net"
	"time"
)

// The dialer sends messages of messageSize, which the server echoes. Each begins with the number of bytes that
// follow it, which the server discards first.
const messageSize = 64

// measurement gives one figure for the connections of a dialer.
type measurement struct {
	title string
	take  func(dialer) float64
}

var measurements = []measurement{
	{"writes of 64 KiB, MB/s", throughput(64<<10, 512)},
	{"writes of 1 KiB, MB/s", throughput(1<<10, 4096)},
	{"round trip of 64 B, µs", roundTrip},
	{"dial and first round trip, µs", dialTime},
}

func throughput(size, writes int) func(dialer) float64 {
	chunk := make([]byte, size)
	return func(dial dialer) float64 {
		conn := must(dial())
		defer conn.Close()
		message := make([]byte, messageSize)
		transfer := func(writes int) {
			binary.BigEndian.PutUint64(message, uint64(size*writes))
			must(conn.Write(message))
			for range writes {
				must(conn.Write(chunk))
			}
			must(io.ReadFull(conn, message))
		}
		transfer(writes / 4) // the kernel's buffers grow
		return float64(size*writes) / microseconds(func() { transfer(writes) })
	}
}

func roundTrip(dial dialer) float64 {
	conn := must(dial())
	defer conn.Close()
	message := make([]byte, messageSize)
	times := make([]float64, 500)
	for i := range times {
		times[i] = microseconds(func() { echo(conn, message) })
	}
	return rank(times, 50)
}

func dialTime(dial dialer) float64 {
	message := make([]byte, messageSize)
	times := make([]float64, 10)
	for i := range times {
		var conn net.Conn
		times[i] = microseconds(func() {
			conn = must(dial())
			echo(conn, message)
		})
		check(conn.Close())
	}
	return rank(times, 50)
}

func echo(conn net.Conn, message []byte) {
	must(conn.Write(message))
	must(io.ReadFull(conn, message))
}

func microseconds(f func()) float64 {
	begun := time.Now()
	f()
	return float64(time.Since(begun)) / float64(time.Microsecond)
}

// answer is the server's side of all measurements. After an error the dialer misses its echo, and fails.
func answer(conn net.Conn) {
	defer conn.Close()
	message := make([]byte, messageSize)
	var buf []byte
	for {
		if _, err := io.ReadFull(conn, message); err != nil {
			return
		}
		for left := binary.BigEndian.Uint64(message); left > 0; {
			if buf == nil {
				buf = make([]byte, 64<<10)
			}
			n, err := conn.Read(buf[:min(left, uint64(len(buf)))])
			if err != nil {
				return
			}
			left -= uint64(n)
		}
		if _, err := conn.Write(message); err != nil {
			return
		}
	}
}

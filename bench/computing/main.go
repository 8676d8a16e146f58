// Command computing measures how long a request waits behind a handler that computes.
//
// Raw system calls leave the runtime's monitor asleep, which delays preemption. So run it with and
// without the build tag parley_plainsyscalls. The replier is a second process with GOMAXPROCS=1.
// Each trial makes quick round trips, starts a computation of 150 ms, and times one more request.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/sp"
)

const (
	trials      = 30
	computation = 150 * time.Millisecond
)

func main() {
	if len(os.Args) > 1 {
		reply()
		return
	}
	child := exec.Command(must(os.Executable()), "reply")
	child.Env, child.Stderr = append(os.Environ(), "GOMAXPROCS=1"), os.Stderr
	in, out := must(child.StdinPipe()), must(child.StdoutPipe())
	must(0, child.Start())
	defer child.Wait()
	defer in.Close()
	var url string
	must(fmt.Fscanln(out, &url))
	conn := must(sp.DialRequestConn(context.Background(), url, sp.Config{}))
	defer conn.Close()
	request := func(body string) time.Duration {
		begun := time.Now()
		must(conn.Request(context.Background(), []byte(body)))
		return time.Since(begun)
	}

	var waits []time.Duration
	for range trials {
		for range 200 + rand.N(200) {
			request("quick")
		}
		var slow sync.WaitGroup
		slow.Go(func() { request("compute") })
		time.Sleep(time.Millisecond)
		waits = append(waits, request("quick").Round(100*time.Microsecond))
		slow.Wait()
	}
	slices.Sort(waits)
	fmt.Printf("behind a computation: median %v, longest %v of %d\n", waits[trials/2], waits[trials-1], trials)
}

// reply serves until its standard input ends.
func reply() {
	r := must(sp.ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in sp.Inbound) []byte {
		for begun := time.Now(); string(in.Body) == "compute" && time.Since(begun) < computation; {
		}
		return in.Body
	}, sp.Config{}))
	defer r.Close()
	fmt.Println(r.URL())
	must(io.Copy(io.Discard, os.Stdin))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

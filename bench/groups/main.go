// Command groups measures Parley's groups beside NATS queue groups and JetStream pull consumers.
// It prints Markdown.
//
// Three processes on loopback hold the senders, the ten members and the NATS server. Each sender and
// member is a node, or a connection, of its own. A member handles one job at a time, by sleeping.
// Each caller waits for its reply before it sends the next 64 bytes. The systems take turns within
// each round, and the table has the medians of the rounds.
//
// JetStream runs a work queue in memory, and neither publishing nor acknowledging waits for the server.
// Its members pull one job at a time, which is what gives a job to a free member.
package main

import (
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

const members, senders = 10, 4

type scenario struct {
	name             string
	handler          time.Duration
	senders, callers int
	slow             bool // member 0 takes ten times as long
	jobs             int  // 0: as many as fit the time
}

var scenarios = []scenario{
	{name: "cost", senders: 1, callers: 1},
	{name: "quick", senders: 1, callers: 20},
	{name: "quick", senders: 4, callers: 20},
	{name: "short", handler: time.Millisecond, senders: 1, callers: 20},
	{name: "short", handler: time.Millisecond, senders: 4, callers: 20},
	{name: "slow", handler: time.Millisecond, senders: 4, callers: 20, slow: true},
	{name: "short", handler: time.Millisecond, senders: 4, callers: 4},
	{name: "slow", handler: time.Millisecond, senders: 4, callers: 4, slow: true},
	{name: "long", handler: 100 * time.Millisecond, senders: 1, callers: 20},
	{name: "long", handler: 100 * time.Millisecond, senders: 4, callers: 20},
	{name: "even", senders: 4, callers: 20, jobs: 100_000},
}

// system makes callers. A caller sends a job on a topic and returns the reply.
type system struct {
	name      string
	baseline  bool // it balances nothing, and shows what the balancing costs
	newCaller func(sender int, topic string) func(job []byte) []byte
}

func main() {
	rounds := flag.Int("rounds", 3, "how often each measurement is made")
	duration := flag.Duration("duration", 400*time.Millisecond, "of one measurement; at least ten jobs long")
	tests := flag.String("tests", "cost,quick,short,slow,long,even", "which tests")
	peers := flag.String("peers", "group,by-name,one-node,nats,jetstream", "which systems")
	flag.Parse()
	switch flag.Arg(0) {
	case "server":
		rig.Serve(startServer(flag.Arg(1)))
	case "members":
		rig.Serve(startMembers(flag.Arg(1)))
	}
	dir := must(os.MkdirTemp("", "bench"))
	defer os.RemoveAll(dir)
	url, stopServer := rig.Spawn("server", dir)
	defer stopServer()
	seed, stopMembers := rig.Spawn("members", url)
	defer stopMembers()
	systems := slices.Concat(parleySystems(seed), natsSystems(url))

	fmt.Println("| test | handler | senders | callers | system | jobs/s | p50, µs | p99, µs | busiest / mean |\n|---|--:|--:|--:|---|--:|--:|--:|--:|")
	for i, sc := range scenarios {
		results := make([][4]figures.Series, len(systems))
		for range *rounds {
			for k, sys := range systems {
				if strings.Contains(*tests, sc.name) && strings.Contains(*peers, sys.name) && (!sys.baseline || sc.handler == 0 && sc.jobs == 0) {
					for column, x := range sc.measure(sys, fmt.Sprint("job", i), *duration) {
						results[k][column] = append(results[k][column], x)
					}
				}
			}
		}
		for k, r := range results {
			if r[0] != nil {
				fmt.Printf("| %s | %v | %d | %d | %s | %.0f | %.1f | %.0f | %.2f |\n", sc.name, sc.handler, sc.senders, sc.callers,
					systems[k].name, r[0].Percentile(50), r[1].Percentile(50), r[2].Percentile(50), r[3].Percentile(50))
			}
		}
	}
}

// measure returns the figures of one row. A timed run begins with a quarter of its time that is not counted.
func (sc scenario) measure(sys system, topic string, d time.Duration) [4]float64 {
	d = max(d, 10*sc.handler)
	job := make([]byte, 64)
	binary.BigEndian.PutUint64(job, uint64(sc.handler))
	if sc.slow {
		job[8] = 1
	}
	var mu sync.Mutex
	var times figures.Series
	var handled [members]float64
	var callers sync.WaitGroup
	from := time.Now().Add(d / 4)
	if sc.jobs > 0 {
		from, d = time.Now(), time.Hour
	}
	for i := range sc.callers {
		callers.Go(func() {
			call := sys.newCaller(i%sc.senders, topic)
			for n := 0; sc.jobs == 0 || n < sc.jobs/sc.callers; n++ {
				begun := time.Now()
				member := call(job)[0]
				now := time.Now()
				if now.Sub(from) > d {
					return
				}
				if now.After(from) {
					mu.Lock()
					times = append(times, now.Sub(begun).Seconds()*1e6)
					handled[member]++
					mu.Unlock()
				}
			}
		})
	}
	callers.Wait()
	d, n := min(d, time.Since(from)), float64(len(times))
	return [4]float64{n / d.Seconds(), times.Percentile(50), times.Percentile(99), slices.Max(handled[:]) * members / n}
}

// work is a member's handler.
func work(member int, job []byte) (reply []byte) {
	d := time.Duration(binary.BigEndian.Uint64(job))
	if member == 0 && job[8] == 1 {
		d *= 10
	}
	time.Sleep(d)
	return []byte{byte(member)}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

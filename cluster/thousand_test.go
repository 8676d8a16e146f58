//go:build unix

package cluster

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// These benchmarks measure the cost of a thousand services on one node.

const thousand = 1000

func nthService(i int) string { return fmt.Sprintf("prices-%04d/pub", i) }

func advertiseThousand(t testing.TB, n *Node) {
	t.Helper()
	for i := range thousand {
		if err := n.Advertise(nthService(i), fmt.Sprintf(":%d", 20000+i)); err != nil {
			t.Fatal(err)
		}
	}
}

// knows reports whether n knows all of owner's thousand names.
func knows(n, owner *Node) bool {
	n.roster.RLock()
	defer n.roster.RUnlock()
	r := n.roster.FindLocked(owner.name)
	return r != nil && len(r.Services)+r.Fetched.Len() >= thousand
}

func lan(c *Config) { c.Profile = LAN }

func timeUntilKnown(b *testing.B, n, owner *Node, began time.Time) time.Duration {
	for !knows(n, owner) {
		if time.Since(began) > testwait.Limit {
			b.Fatal("the node did not learn all services in time")
		}
		time.Sleep(100 * time.Microsecond)
	}
	return time.Since(began)
}

func quantiles(b *testing.B, unit string, all []time.Duration) {
	slices.Sort(all)
	b.ReportMetric(float64(all[len(all)/2].Microseconds())/1000, "p50-ms/"+unit)
	b.ReportMetric(float64(all[len(all)*99/100].Microseconds())/1000, "p99-ms/"+unit)
}

// BenchmarkThousandJoin measures how long a joining node takes to learn the thousand services of its seed.
func BenchmarkThousandJoin(b *testing.B) {
	owner := start(b, "owner", lan)
	advertiseThousand(b, owner)
	var joined, known []time.Duration
	for i := range b.N {
		n := start(b, fmt.Sprint("new", i), lan)
		began := time.Now()
		join(b, n, owner)
		joined = append(joined, time.Since(began))
		known = append(known, timeUntilKnown(b, n, owner, began))
		_ = n.Close()
	}
	quantiles(b, "join", joined)
	quantiles(b, "all-names", known)
	b.ReportMetric(float64(owner.Stats().Services.ServedBytes)/float64(owner.Stats().Services.Served), "B/answer")
}

// BenchmarkThousandAdvertise measures how long a member takes to learn a thousand newly advertised services.
func BenchmarkThousandAdvertise(b *testing.B) {
	var called, known []time.Duration
	for range b.N {
		owner, n := start(b, "owner", lan), start(b, "follower", lan)
		join(b, n, owner)
		began := time.Now()
		advertiseThousand(b, owner)
		called = append(called, time.Since(began))
		known = append(known, timeUntilKnown(b, n, owner, began))
		_ = owner.Close()
		_ = n.Close()
	}
	quantiles(b, "calls", called)
	quantiles(b, "all-names", known)
}

// BenchmarkThousandFollowers is like BenchmarkThousandAdvertise, with 32 members that all query the owner.
func BenchmarkThousandFollowers(b *testing.B) {
	const followers = 32
	var known []time.Duration
	for range b.N {
		owner := start(b, "owner", lan)
		nodes := make([]*Node, followers)
		for i := range nodes {
			nodes[i] = start(b, fmt.Sprint("f", i), lan)
			join(b, nodes[i], owner)
		}
		converge(b, append(nodes, owner)...)
		began, used := time.Now(), cpu()
		advertiseThousand(b, owner)
		var lost, busy uint64
		for _, n := range nodes {
			known = append(known, timeUntilKnown(b, n, owner, began))
			lost += n.Stats().Services.Lost
		}
		busy = owner.Stats().Services.Busy
		b.ReportMetric((cpu()-used).Seconds()*1000, "cpu-ms-all")
		b.ReportMetric(float64(owner.Stats().Services.Served), "answers")
		b.ReportMetric(float64(owner.Stats().Services.ServedBytes)/1024, "KiB-answers")
		b.ReportMetric(float64(lost), "lost")
		b.ReportMetric(float64(busy), "busy")
		_ = owner.Close()
		for _, n := range nodes {
			_ = n.Close()
		}
	}
	quantiles(b, "all-names", known)
}

// loopbackBytes returns the bytes that the system has sent over loopback, including headers, or 0 if that is unknown.
// Run the benchmark in a separate network namespace to count only its traffic.
func loopbackBytes() float64 {
	text, _ := os.ReadFile("/proc/net/dev")
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 9 && f[0] == "lo:" {
			sent, _ := strconv.ParseFloat(f[9], 64)
			return sent
		}
	}
	return 0
}

// BenchmarkThousandMemory measures the heap per service on the owner and on each other member. The owner's figure
// includes the caller's strings.
func BenchmarkThousandMemory(b *testing.B) {
	const followers = 8
	for range b.N {
		owner := start(b, "owner", lan)
		nodes := make([]*Node, followers)
		for i := range nodes {
			nodes[i] = start(b, fmt.Sprint("f", i), lan)
			join(b, nodes[i], owner)
		}
		before := heap()
		advertiseThousand(b, owner)
		atOwner := heap() // the other members have fetched little or nothing yet
		for _, n := range nodes {
			timeUntilKnown(b, n, owner, time.Now())
		}
		time.Sleep(2 * time.Second) // lets the queues drain
		all := heap()
		b.ReportMetric(float64(atOwner-before)/thousand, "heap-B/name-owner")
		b.ReportMetric(float64(all-atOwner)/followers/thousand, "heap-B/name-follower")
		b.ReportMetric(float64(owner.Stats().MetadataBytes), "B/metadata")
		_ = owner.Close()
		for _, n := range nodes {
			_ = n.Close()
		}
	}
}

// BenchmarkThousandChange changes one of a thousand services ten times a second while another node watches it. b.N is
// the number of changes.
func BenchmarkThousandChange(b *testing.B) {
	for _, watchers := range []int{1, thousand} {
		b.Run(fmt.Sprintf("watchers=%d", watchers), func(b *testing.B) {
			owner, n := start(b, "owner", lan), start(b, "follower", lan)
			advertiseThousand(b, owner)
			join(b, n, owner)
			timeUntilKnown(b, n, owner, time.Now())
			ctx, cancel := context.WithCancel(context.Background())
			var wg sync.WaitGroup
			var sets atomic.Int64
			seen := make(chan string, 1024)
			name := nthService(thousand / 2)
			for i := range watchers {
				watched := nthService((thousand/2 + i) % thousand)
				wg.Go(func() {
					for set := range n.Providers(ctx, watched) {
						sets.Add(1)
						if watched == name {
							seen <- set["owner"].URL
						}
					}
				})
			}
			for sets.Load() < int64(watchers) {
				time.Sleep(time.Millisecond)
			}
			<-seen
			const rest = 3 * time.Second
			used, sent := cpu(), loopbackBytes()
			time.Sleep(rest)
			idleCPU, idleSent := (cpu()-used).Seconds()*1000/rest.Seconds(), (loopbackBytes()-sent)/rest.Seconds()
			before := n.Stats().Services
			used, sent = cpu(), loopbackBytes()
			var latency []time.Duration
			made := make(map[string]time.Time, b.N)
			tick := time.NewTicker(100 * time.Millisecond)
			defer tick.Stop()
			b.ResetTimer()
			took := func(url string) {
				// Changes made between two sets count as seen with the later set.
				latest := made[url]
				for u, at := range made {
					if at.After(latest) {
						continue
					}
					latency = append(latency, time.Since(at))
					delete(made, u)
				}
			}
			drain := func(until <-chan time.Time) {
				for {
					select {
					case url := <-seen:
						took(url)
					case <-until:
						return
					}
				}
			}
			for i := range b.N {
				drain(tick.C)
				endpoint := fmt.Sprintf("tcp://127.0.0.1:%d", 30000+i)
				made[endpoint] = time.Now()
				if err := owner.Advertise(name, endpoint); err != nil {
					b.Fatal(err)
				}
			}
			for len(made) > 0 {
				took(<-seen)
			}
			b.StopTimer()
			elapsed := b.Elapsed().Seconds()
			s := n.Stats().Services
			b.ReportMetric(idleCPU, "cpu-ms/s-idle")
			b.ReportMetric(idleSent, "lo-B/s-idle")
			b.ReportMetric((loopbackBytes()-sent)/elapsed, "lo-B/s-both")
			b.ReportMetric((cpu()-used).Seconds()*1000/elapsed, "cpu-ms/s-both")
			b.ReportMetric(float64(s.LearnedBytes-before.LearnedBytes)/elapsed, "B/s-answers")
			b.ReportMetric(float64(s.Learned-before.Learned)/elapsed, "answers/s")
			b.ReportMetric(float64(sets.Load()-int64(watchers))/elapsed, "sets/s")
			quantiles(b, "change", latency)
			cancel()
			wg.Wait()
		})
	}
}

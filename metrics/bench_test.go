package metrics

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

var silent = slog.New(slog.DiscardHandler)

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// startHub starts a node with slow failure detection, so that it keeps listing peers for minutes after they stop
// gossiping.
func startHub(b *testing.B) *parley.Node {
	hub, err := parley.Start(parley.Config{Name: "hub", Bind: "127.0.0.1:0", DataDir: b.TempDir(), Handler: unicast.NewMux(), Logger: silent,
		Cluster: cluster.Config{Profile: cluster.WAN}, Mail: unicast.Config{IdleTimeout: time.Hour, Heartbeat: time.Hour}})
	check(b, err)
	b.Cleanup(func() { _ = hub.Close() })
	check(b, hub.Join(b.Context()))
	return hub
}

// detachable is a Directory whose cluster node can be closed and released, so that a thousand Messengers fit in one
// process.
type detachable struct{ fakenode.Directory }

func (*detachable) Withdraw(string) error { return nil }
func (*detachable) Lookup(string, string) (codec.Endpoint, error) {
	return codec.Endpoint{}, cluster.ErrUnknownNode
}
func (*detachable) Providers(context.Context, string) iter.Seq[map[string]codec.Endpoint] {
	return func(func(map[string]codec.Endpoint) bool) {}
}

// BenchmarkScrape scrapes a node that lists 1,000 live peers and has a connection to each.
func BenchmarkScrape(b *testing.B) {
	hub := startHub(b)
	for i := range 1000 {
		node, err := cluster.Start(cluster.Config{Name: fmt.Sprint("peer", i), Bind: "127.0.0.1:0", Profile: cluster.WAN, Logger: silent})
		check(b, err)
		dir := &detachable{node}
		mail, err := friend.Of(new(unicast.Messenger)).Listen(fakenode.Of(dir), unicast.NewMux(), unicast.Config{Logger: silent})
		check(b, err)
		defer mail.Close()
		_, err = node.Join(b.Context(), hub.Addr())
		check(b, err)
		check(b, node.Close())
		dir.Directory = nil
		_, err = hub.Mail.Ping(b.Context(), node.Name())
		check(b, err)
	}
	for name, all := range map[string][]prometheus.Collector{
		"metrics": {Collector(hub), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})},
		"peers":   {PeerCollector(hub)},
	} {
		registry := prometheus.NewRegistry()
		registry.MustRegister(all...)
		handler, request := promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), httptest.NewRequest("GET", "/", nil)
		request.Header.Set("Accept-Encoding", "gzip")
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				handler.ServeHTTP(httptest.NewRecorder(), request)
			}
			b.ReportMetric(float64(hub.Cluster.Stats().Alive), "members")
			b.ReportMetric(float64(hub.Mail.Stats().Connections), "connections")
		})
	}
}

// BenchmarkCost measures the overhead of collectors. It sends the same messages between two nodes with collectors and
// two nodes without, and reports the median slowdown in percent.
func BenchmarkCost(b *testing.B) {
	var senders [2]*parley.Node
	handled := make(chan bool, 1)
	for i := range senders {
		mux := unicast.NewMux()
		check(b, mux.Func("t", func(context.Context, unicast.Message) ([]byte, error) { return nil, nil }))
		check(b, mux.Func("last", func(context.Context, unicast.Message) ([]byte, error) { handled <- true; return nil, nil }))
		senders[i] = startHub(b)
		peer, err := parley.Start(parley.Config{Name: "peer", Bind: "127.0.0.1:0", Seeds: []string{senders[i].Addr()}, Handler: mux, Logger: silent})
		check(b, err)
		defer peer.Close()
		check(b, peer.Join(b.Context()))
		if i == 1 {
			Collector(senders[i])
			Collector(peer)
		}
	}
	body := make([]byte, 64)
	for name, batch := range map[string]func(i int){
		"send": func(i int) {
			for range 100 {
				_ = senders[i].Mail.Send(context.Background(), "peer", "t", body)
			}
		},
		"push": func(i int) {
			for range 5000 {
				_ = senders[i].Mail.Push(context.Background(), "peer", "t", body)
			}
			check(b, senders[i].Mail.Push(context.Background(), "peer", "last", nil))
			<-handled
		},
	} {
		b.Run(name, func(b *testing.B) {
			var ratios []float64
			for b.Loop() {
				var took [2]float64
				for _, i := range rand.Perm(2) {
					began := time.Now()
					batch(i)
					took[i] = time.Since(began).Seconds()
				}
				ratios = append(ratios, took[1]/took[0])
			}
			slices.Sort(ratios)
			b.ReportMetric(100*(ratios[len(ratios)/2]-1), "%cost")
		})
	}
}

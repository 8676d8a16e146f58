package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"runtime"
	runtimemetrics "runtime/metrics"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/statstable"
	"github.com/parley-mesh/parley/metrics"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// maxScrapes limits the concurrent requests to each metrics path. Further ones get status 503.
const maxScrapes = 8

func (a *Agent) monitorRoutes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/metrics", a.metricsHandler(a.collectors()...))
	mux.Handle("/metrics/peers", a.metricsHandler(metrics.PeerCollector(a.parts)))
	mux.Handle(server.PathLive, healthHandler("live", a.CheckLive))
	mux.Handle(server.PathReady, healthHandler("ready", func(ctx context.Context) error { return a.checkReady(ctx, true) }))
	mux.Handle("/", a.Page())
	return mux
}

func (a *Agent) metricsHandler(all ...prometheus.Collector) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(all...)
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		EnableOpenMetrics: true, MaxRequestsInFlight: maxScrapes,
		ErrorHandling: promhttp.ContinueOnError, ErrorLog: slog.NewLogLogger(a.log.Handler(), slog.LevelDebug),
	})
}

func healthHandler(state string, check func(context.Context) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := check(r.Context()); err != nil {
			http.Error(w, "not "+state+": "+err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, state)
	}
}

func (a *Agent) collectors() []prometheus.Collector {
	version, _, _ := strings.Cut(a.cfg.Version, " ")
	all := []prometheus.Collector{
		metrics.Collector(a.parts),
		goCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "parley_build_info", Help: "The program's version; always 1.",
			ConstLabels: prometheus.Labels{"version": version, "go": runtime.Version()},
		}, func() float64 { return 1 }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "parley_listeners", Help: "Listeners attached to the agent."},
			func() float64 { return float64(a.hub.Size()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "parley_handler_restarts", Help: "Times that the processes of the current handlers failed or could not start.",
		}, a.countRestarts),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "parley_event_handler_failures_total", Help: "Runs of the agent's event handlers that failed or timed out.",
		}, func() float64 { return float64(a.eventHandlers.failures.Load()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "parley_reload_refused", Help: "1 if the last reload failed, else 0."}, func() float64 {
			if last := a.lastReload(); last != nil && last.Error != "" {
				return 1
			}
			return 0
		}),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "parley_monitor_rejected_total", Help: "Connections over the monitor's limit, and requests for a host name that is not allowed.",
		}, func() float64 { return float64(a.ports.monitor.Rejected()) }),
	}
	if a.gateway != nil {
		table := httpTable()
		all = append(all, prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) { table.Collect(ch, a.gateway.Stats()) }))
	}
	return all
}

func (a *Agent) countRestarts() (n float64) {
	for _, h := range a.handlerStates() {
		n += float64(h.Failures)
	}
	return n
}

// goCollector is client_golang's Go runtime collector, adjusted to produce valid OpenMetrics.
//
// OpenMetrics strips "_total" from a counter's family name, so go_memstats_alloc_bytes_total would clash with the gauge
// go_memstats_alloc_bytes. goCollector exports that counter as an untyped series, which keeps its full name.
func goCollector() prometheus.Collector {
	const name = "go_memstats_alloc_bytes_total"
	allocated := prometheus.NewUntypedFunc(prometheus.UntypedOpts{Name: name, Help: "Total bytes allocated on the heap, including freed memory."}, func() float64 {
		sample := []runtimemetrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
		runtimemetrics.Read(sample)
		return float64(sample[0].Value.Uint64())
	})
	original := collectors.NewGoCollector()
	return prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) {
		all := make(chan prometheus.Metric)
		go func() {
			defer close(all)
			original.Collect(all)
		}()
		for m := range all {
			if !strings.Contains(m.Desc().String(), `"`+name+`"`) {
				ch <- m
			}
		}
		ch <- allocated
	})
}

func (a *Agent) limits() (all []meter.Limit) {
	if a.gateway != nil {
		all = a.gateway.Usage()
	}
	return append(all, a.hub.Limits()...)
}

func httpTable() *statstable.Table[api.HTTPStats] {
	return statstable.New[api.HTTPStats]("parley_http_", []statstable.Row{
		{"connections", "Connections", "Open connections to the gateway."},
		{"connections_rejected_total", "ConnectionsRefused", "Connections over the limit."},
		{"requests_total", "Requests", "Requests, including rejected ones."},
		{"rejected_total", "{reason:HostRefused=host,OriginRefused=origin,Unauthorized,TooLarge,TooSlow,Busy}", "Requests rejected."},
		{"streams", "Streams", "Open event streams and WebSockets."},
		{"streams_rejected_total", "StreamsRefused", "Streams over the limit."},
		{"streams_cut_off_total", "StreamsCutOff", "Streams closed because the client did not read."},
		{"stream_messages_lost_total", "StreamsLost", "Events and messages that slow streams missed."},
		{"panics_total", "Panics", "Panics recovered."},
	})
}

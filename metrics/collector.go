package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/statstable"
)

type sink = chan<- prometheus.Metric

type collector struct {
	tables  []table
	descs   []*prometheus.Desc
	readers []func(sink)
}

type table interface {
	Describe(chan<- *prometheus.Desc)
	Missing(seen map[string]bool) []string
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, t := range c.tables {
		t.Describe(ch)
	}
	for _, d := range c.descs {
		ch <- d
	}
}

func (c *collector) Collect(ch sink) {
	for _, read := range c.readers {
		read(ch)
	}
}

func (c *collector) add(read func(sink)) { c.readers = append(c.readers, read) }

func newTable[T any](c *collector, prefix string, rows []statstable.Row, labels ...string) *statstable.Table[T] {
	t := statstable.New[T](prefix, rows, labels...)
	c.tables = append(c.tables, t)
	return t
}

func addStats[T any](c *collector, prefix string, rows []statstable.Row, stats func() T) {
	t := newTable[T](c, prefix, rows)
	c.add(func(ch sink) { t.Collect(ch, stats()) })
}

// gauge declares a gauge and returns the function that sends one series of it.
func (c *collector) gauge(name, help string, labels ...string) func(sink, float64, ...string) {
	desc := prometheus.NewDesc(name, help, labels, nil)
	c.descs = append(c.descs, desc)
	return func(ch sink, v float64, values ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, values...)
	}
}

func (c *collector) histogram(name, help string, labels ...string) func(sink, meter.Reading, ...string) {
	desc := prometheus.NewDesc(name, help, labels, nil)
	c.descs = append(c.descs, desc)
	return func(ch sink, r meter.Reading, values ...string) {
		var count uint64
		buckets := make(map[float64]uint64, len(meter.Bounds))
		for i, n := range r.Buckets {
			if count += n; i < len(meter.Bounds) {
				buckets[meter.Bounds[i]] = count
			}
		}
		ch <- prometheus.MustNewConstHistogram(desc, count, r.Seconds, buckets, values...)
	}
}

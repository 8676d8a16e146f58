// Package statstable exports the fields of a Stats struct as Prometheus metrics, according to a table. Tests use
// [Table.Missing] to find fields that the table omits.
package statstable

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Row is the name of a metric, the fields that it shows, and its help text.
//
// A name that ends in _total is a counter, and any other is a gauge. The fields are given as a path such as
// "Relay.Sent". A path element of the form {label:A,B=other} creates one series for each listed field. The label's
// value is the field's name in snake_case, or the text after "=".
//
// Durations are exported in seconds, and times in seconds since 1970. The zero time is 0.
type Row [3]string

// Omitted is the metric name of a Row whose fields are deliberately not exported. The Row's help text gives the
// reason.
const Omitted = ""

type Table[T any] struct {
	descs   []*prometheus.Desc
	series  []series
	covered []string // paths of the exported and omitted fields
	sparse  bool
}

type series struct {
	desc   *prometheus.Desc
	kind   prometheus.ValueType
	path   []string
	index  []int
	labels []string
}

// New builds a Table from rows. prefix is prepended to every metric name. labels names additional labels for every
// series, whose values are passed to Collect. New panics if a row names a field that T lacks.
func New[T any](prefix string, rows []Row, labels ...string) *Table[T] {
	t := new(Table[T])
	for _, row := range rows {
		name, fields, help := row[0], row[1], row[2]
		all, own := expand(fields)
		var desc *prometheus.Desc
		if name != Omitted {
			desc = prometheus.NewDesc(prefix+name, help, append(own, labels...), nil)
			t.descs = append(t.descs, desc)
		}
		for _, s := range all {
			s.desc, s.kind, s.index = desc, prometheus.GaugeValue, indexOf(reflect.TypeFor[T](), s.path)
			if strings.HasSuffix(name, "_total") {
				s.kind = prometheus.CounterValue
			}
			t.covered = append(t.covered, strings.Join(s.path, "."))
			if name != Omitted {
				t.series = append(t.series, s)
			}
		}
	}
	return t
}

// Sparse makes t leave out the series that are zero, and returns t.
func (t *Table[T]) Sparse() *Table[T] {
	t.sparse = true
	return t
}

func expand(fields string) (all []series, labels []string) {
	all = []series{{}}
	for step := range strings.SplitSeq(fields, ".") {
		label, choices, labelled := strings.Cut(strings.Trim(step, "{}"), ":")
		if labelled {
			labels = append(labels, label)
		} else {
			choices = label
		}
		var next []series
		for choice := range strings.SplitSeq(choices, ",") {
			field, value, renamed := strings.Cut(choice, "=")
			if !renamed {
				value = snakeCase(field)
			}
			for _, s := range all {
				s.path = append(slices.Clip(s.path), field)
				if labelled {
					s.labels = append(slices.Clip(s.labels), value)
				}
				next = append(next, s)
			}
		}
		all = next
	}
	return all, labels
}

var wordStart = regexp.MustCompile(`([a-z])\.?([A-Z])`)

func snakeCase(s string) string { return strings.ToLower(wordStart.ReplaceAllString(s, "${1}_$2")) }

func indexOf(typ reflect.Type, path []string) (index []int) {
	for _, name := range path {
		f, ok := typ.FieldByName(name)
		if !ok {
			panic(fmt.Sprintf("statstable: %v has no field %s", typ, name))
		}
		typ, index = f.Type, append(index, f.Index...)
	}
	return index
}

func (t *Table[T]) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range t.descs {
		ch <- d
	}
}

func (t *Table[T]) Collect(ch chan<- prometheus.Metric, stats T, labels ...string) {
	root := reflect.ValueOf(&stats).Elem()
	for i := range t.series {
		s := &t.series[i]
		if v := number(root.FieldByIndex(s.index)); v != 0 || !t.sparse {
			m, err := prometheus.NewConstMetric(s.desc, s.kind, v, slices.Concat(s.labels, labels)...)
			if err != nil {
				m = prometheus.NewInvalidMetric(s.desc, err)
			}
			ch <- m
		}
	}
}

func number(v reflect.Value) float64 {
	if v.CanUint() {
		return float64(v.Uint())
	}
	switch x := v.Addr().Interface().(type) {
	case *time.Time:
		return float64(max(0, x.UnixMilli())) / 1000
	case *time.Duration:
		return x.Seconds()
	case *float64:
		return *x
	}
	return float64(v.Int())
}

// Missing returns a row, as Go source, for each field of T that the table does not cover. If seen is not nil, Missing
// records the names of the visited struct types in it.
func (t *Table[T]) Missing(seen map[string]bool) (rows []string) {
	var visit func(typ reflect.Type, prefix string)
	visit = func(typ reflect.Type, prefix string) {
		if seen != nil {
			seen[typ.String()] = true
		}
		for f := range typ.Fields() {
			switch path := prefix + f.Name; {
			case !f.IsExported() || slices.Contains(t.covered, path):
			case f.Type.Kind() == reflect.Struct && f.Type != reflect.TypeFor[time.Time]():
				visit(f.Type, path+".")
			case f.Type.Kind() == reflect.Uint64:
				rows = append(rows, fmt.Sprintf(`{"%s_total", %q, "WHAT IT COUNTS."},`, snakeCase(path), path))
			default:
				rows = append(rows, fmt.Sprintf(`{%q, %q, "WHAT IT SHOWS."},`, snakeCase(path), path))
			}
		}
	}
	visit(reflect.TypeFor[T](), "")
	return rows
}

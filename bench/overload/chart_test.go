package main

import (
	"encoding/xml"
	"testing"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

func TestChartPlotsMediansAndGaps(t *testing.T) {
	chart := drawChart(plan{systems: allSystems[:1], loads: []float64{0.5, 1, 2}}, results{
		{parleyName, 0.5}: {Goodput: figures.Series{90, 10, 50}, P99: figures.Series{100}},
		{parleyName, 1}:   {Goodput: figures.Series{0}},
		{parleyName, 2}:   {Goodput: figures.Series{100}, P99: figures.Series{200}},
	})
	var svg struct {
		Lines []struct {
			D string `xml:"d,attr"`
		} `xml:"g>path"`
	}
	if err := xml.Unmarshal(chart, &svg); err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"M60.0 135.0L218.0 220.0L376.0 50.0", "M460.0 135.0M776.0 50.0"} {
		if got := svg.Lines[i].D; got != want {
			t.Errorf("%s: path is %q, want %q", panels[i].title, got, want)
		}
	}
}

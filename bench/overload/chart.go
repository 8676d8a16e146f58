package main

import (
	"bytes"
	"fmt"
	"math"
	"slices"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// The chart has an opaque background, so it stays legible if the page's theme differs from the browser's.
const chartHead = `<svg xmlns="http://www.w3.org/2000/svg" width="800" height="330" viewBox="0 0 800 330" font-family="Helvetica, Arial, sans-serif" font-size="13" role="img">
<title>Goodput and p99 latency of successful calls against offered load</title>
<style>
  .card { fill: #fff; stroke: #d1d9e0 } .overload { fill: #f3f5f8 } .grid { stroke: #dde2e8 }
  text { fill: #59636e } .strong { fill: #1f2933 }
  .parley { color: #1d5fd1 } .grpc { color: #c9660a } .nats { color: #157a46 }
  g path { fill: none; stroke: currentColor; stroke-width: 1.75; stroke-linejoin: round } circle { fill: currentColor }
  .parley path { stroke-width: 3.25 } .dashed path { stroke-dasharray: 5 4 }
  @media (prefers-color-scheme: dark) {
    .card { fill: #0d1117; stroke: #3d444d } .overload { fill: #161c25 } .grid { stroke: #2f3742 }
    text { fill: #9da5af } .strong { fill: #f0f6fc }
    .parley { color: #58a6ff } .grpc { color: #f0953e } .nats { color: #3fb977 }
  }
</style>
<rect class="card" x="0.5" y="0.5" width="799" height="329" rx="10"/>
`

const (
	chartCenter         = 400.0
	plotWidth           = 316.0
	plotTop, plotBottom = 50.0, 220.0
	legendY, captionY   = 287.0, 315.0
)

// A panel plots one figure against the offered load.
type panel struct {
	title, unit string
	left        float64
	fullScale   float64
	figure      func(result) figures.Series
}

var panels = []panel{
	{"Goodput, share of capacity", "%", 60, 100, func(r result) figures.Series { return r.Goodput }},
	{"p99 latency of successful calls", " ms", 460, milliseconds(limitedGroup.deadline), func(r result) figures.Series { return r.P99 }},
}

type canvas struct{ bytes.Buffer }

func (c *canvas) add(format string, args ...any) { fmt.Fprintf(c, format+"\n", args...) }

func (c *canvas) label(x, y float64, anchor, text string) {
	c.add(`<text x="%.1f" y="%.1f" text-anchor="%s">%s</text>`, x, y, anchor, text)
}

// drawChart returns an SVG image of the medians in res.
func drawChart(p plan, res results) []byte {
	var c canvas
	c.WriteString(chartHead)
	for _, pn := range panels {
		pn.drawAxes(&c, p.loads)
		for _, s := range slices.Backward(p.systems) { // the first system is drawn on top
			pn.drawLine(&c, s, p.loads, res)
		}
	}
	drawLegend(&c, p.systems)
	c.label(chartCenter, captionY, "middle", fmt.Sprintf("%d replicas with %d workers each, %g ms handler, %g ms deadline, Poisson arrivals, mutual TLS",
		replicas, workers, milliseconds(handlerTime), milliseconds(limitedGroup.deadline)))
	c.add("</svg>")
	return c.Bytes()
}

// x maps load to a logarithmic axis that covers the sorted loads, and at least half to twice the capacity.
func (pn panel) x(load float64, loads []float64) float64 {
	low, high := min(loads[0], 0.5), max(loads[len(loads)-1], 2)
	return pn.left + plotWidth*math.Log(load/low)/math.Log(high/low)
}

func (pn panel) y(value float64) float64 { return plotBottom - (plotBottom-plotTop)*value/pn.fullScale }

func (pn panel) drawAxes(c *canvas, loads []float64) {
	right, atCapacity := pn.left+plotWidth, pn.x(1, loads)
	c.add(`<text class="strong" x="%g" y="%g" font-size="15" font-weight="bold">%s</text>`, pn.left, plotTop-18, pn.title)
	c.add(`<rect class="overload" x="%.1f" y="%g" width="%.1f" height="%g"/>`, atCapacity, plotTop, right-atCapacity, plotBottom-plotTop)
	for quarter := range 5 {
		value := pn.fullScale * float64(quarter) / 4
		c.add(`<path class="grid" d="M%g %.1fH%g"/>`, pn.left, pn.y(value), right)
		c.label(pn.left-9, pn.y(value)+4, "end", fmt.Sprint(value, pn.unit))
	}
	for _, tick := range []float64{0.1, 0.5, 1, 1.5, 3, 10, 30, 100} {
		if x := math.Round(pn.x(tick, loads)); x >= pn.left && x <= right {
			c.label(x, plotBottom+20, "middle", fmt.Sprintf("%g×", tick))
		}
	}
	c.label(pn.left+plotWidth/2, plotBottom+39, "middle", "offered load, multiple of capacity")
}

// drawLine draws the line of one system, with a gap at each load that has no figure.
func (pn panel) drawLine(c *canvas, s system, loads []float64, res results) {
	c.add(`<g class="%s">`, s.style)
	path, command := "", "M"
	for _, load := range loads {
		series := pn.figure(res[key{s.name, load}])
		if len(series) == 0 {
			command = "M"
			continue
		}
		x, y := pn.x(load, loads), pn.y(series.Median())
		c.add(`<circle cx="%.1f" cy="%.1f" r="3"/>`, x, y)
		path += fmt.Sprintf("%s%.1f %.1f", command, x, y)
		command = "L"
	}
	c.add(`<path d="%s"/></g>`, path)
}

func drawLegend(c *canvas, systems []system) {
	const sample, gap, characterWidth = 30, 24, 6.5
	width := func(s system) float64 { return sample + characterWidth*float64(len(s.title)) + gap }
	x := chartCenter + gap/2
	for _, s := range systems {
		x -= width(s) / 2
	}
	for _, s := range systems {
		c.add(`<g class="%s"><path d="M%.1f %gh23"/></g>`, s.style, x, legendY)
		c.add(`<text class="strong" x="%.1f" y="%g">%s</text>`, x+sample, legendY+4, s.title)
		x += width(s)
	}
}

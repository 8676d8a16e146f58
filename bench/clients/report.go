package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

func report(w io.Writer, rows []*row, systems []*system) {
	fmt.Fprint(w, "| client | measurement |")
	for _, s := range systems {
		fmt.Fprintf(w, " %s |", s.title)
	}
	fmt.Fprintf(w, " ratio | range | ratio, secured | ratio of CPU |\n| --- | --- |%s\n", strings.Repeat(" ---: |", len(systems)+4))
	figure, cpu := func(s sample) float64 { return s.figure }, func(s sample) float64 { return s.cpu }
	for i, r := range rows {
		client := ""
		if i == 0 || rows[i-1].load != r.load {
			client = r.language + ", " + formatSize(r.size)
		}
		fmt.Fprintf(w, "| %s | %s |", client, r.title)
		for _, s := range systems {
			fmt.Fprintf(w, " %s |", formatFigure(median(values(r.samples[s.name], figure))))
		}
		ratios := r.ratios(agents, figure)
		fmt.Fprintf(w, " %s | %s | %s | %s |\n",
			formatRatio(ratios), formatRange(ratios), formatRatio(r.ratios(securedAgents, figure)), formatRatio(r.ratios(agents, cpu)))
	}
}

func values(samples []sample, of func(sample) float64) (all []float64) {
	for _, s := range samples {
		all = append(all, of(s))
	}
	return all
}

// ratios returns the values of a system divided by those of two NATS servers, round by round.
func (r *row) ratios(system string, of func(sample) float64) []float64 {
	ours, theirs := values(r.samples[system], of), values(r.samples[twoNATS], of)
	ours = ours[:min(len(ours), len(theirs))]
	for i := range ours {
		ours[i] /= theirs[i]
	}
	return ours
}

func median(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }

func formatRatio(ratios []float64) string {
	if len(ratios) == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", median(ratios))
}

func formatRange(ratios []float64) string {
	if len(ratios) == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f to %.2f", slices.Min(ratios), slices.Max(ratios))
}

func formatFigure(v float64) string {
	switch {
	case v >= 999_500:
		return fmt.Sprintf("%.3g M", v/1e6)
	case v >= 9_995:
		return fmt.Sprintf("%.3g k", v/1e3)
	}
	return fmt.Sprintf("%.0f", v)
}

func formatSize(bytes int) string {
	if bytes >= 1<<10 {
		return fmt.Sprintf("%d KiB", bytes>>10)
	}
	return fmt.Sprintf("%d B", bytes)
}

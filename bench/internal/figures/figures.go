// Package figures turns the rounds of a benchmark into Markdown tables.
package figures

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Series has one value for each round. An empty one was not measured, and prints as an empty cell.
type Series []float64

// Median returns the middle value of a series that is not empty.
func (s Series) Median() float64 { return slices.Sorted(slices.Values(s))[len(s)/2] }

// Percentile returns a percentile from 1 to 100 by the nearest-rank method, or 0 if s is empty.
func (s Series) Percentile(percent int) float64 {
	if len(s) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(s))[(len(s)*percent+99)/100-1]
}

// Over returns s divided by other, round by round.
func (s Series) Over(other Series) (ratios Series) {
	for round := range min(len(s), len(other)) {
		ratios = append(ratios, s[round]/other[round])
	}
	return ratios
}

// Plus returns the sum of s and other, round by round.
func (s Series) Plus(other Series) (sums Series) {
	for round := range min(len(s), len(other)) {
		sums = append(sums, s[round]+other[round])
	}
	return sums
}

// Figure returns the median as [Format] prints it.
func (s Series) Figure() string {
	if len(s) == 0 {
		return ""
	}
	return Format(s.Median())
}

// Ratio returns the median with two decimals.
func (s Series) Ratio() string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", s.Median())
}

// RatioAndRange returns the median, and in brackets the least and the greatest value.
func (s Series) RatioAndRange() string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprintf("%s (%.2f to %.2f)", s.Ratio(), slices.Min(s), slices.Max(s))
}

// Format prints v with at most three significant digits: 0.4, 12, 5,470, 85.4 k, 2.28 M.
func Format(v float64) string {
	switch {
	case v >= 999_500:
		return fmt.Sprintf("%.3g M", v/1e6)
	case v >= 9_995:
		return fmt.Sprintf("%.3g k", v/1e3)
	case v >= 999.5:
		digits := strconv.Itoa(10 * int(math.Round(v/10)))
		return digits[:1] + "," + digits[1:]
	case v >= 9.95 || v == 0:
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.1f", v)
}

// PrintHead begins a table. Its first columns are so many labels, and the others figures.
func PrintHead(labels int, titles ...string) {
	fmt.Println()
	PrintRow(titles...)
	fmt.Println("|" + strings.Repeat(" --- |", labels) + strings.Repeat(" ---: |", len(titles)-labels))
}

// PrintRow prints a row of a table.
func PrintRow(cells ...string) {
	fmt.Println(strings.ReplaceAll("| "+strings.Join(cells, " | ")+" |", "  ", " "))
}

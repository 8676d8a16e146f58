package main

import (
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// The titles of the tables.
const (
	atLeaf    = "at one leaf"
	atServers = "at the servers"
	inFleet   = "across the fleet"
)

// results holds the cells of all tables. Each trial is a column.
type results struct {
	columns []string
	rows    []*row
}

type row struct {
	table, title string
	cells        map[string]string // by column
}

func (r *results) put(table, title, column, cell string) {
	if !slices.Contains(r.columns, column) {
		r.columns = append(r.columns, column)
	}
	i := slices.IndexFunc(r.rows, func(r *row) bool { return r.table == table && r.title == title })
	if i < 0 {
		i = len(r.rows)
		r.rows = append(r.rows, &row{table, title, make(map[string]string)})
	}
	r.rows[i].cells[column] = cell
}

func (r *results) print() {
	for _, table := range []string{atLeaf, atServers, inFleet} {
		figures.PrintHead(1, append([]string{table}, r.columns...)...)
		for _, row := range r.rows {
			if row.table != table {
				continue
			}
			cells := []string{row.title}
			for _, column := range r.columns {
				cells = append(cells, row.cells[column])
			}
			figures.PrintRow(cells...)
		}
	}
}

// format prints a figure with three significant digits. Subtracting the idle cost can leave a small negative one.
func format(v float64) string {
	switch {
	case v < 0.005:
		return "0"
	case v < 0.995:
		return fmt.Sprintf("%.2f", v)
	}
	return figures.Format(v)
}

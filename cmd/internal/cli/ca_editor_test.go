package cli

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestUnconfirmedNodesOfALargeFleetAreSummarized(t *testing.T) {
	var nodes []api.NodeList
	add := func(count int, reason func(i int) string) {
		for i := range count {
			nodes = append(nodes, api.NodeList{Node: fmt.Sprint("dev-", len(nodes)), Status: "alive", Error: reason(i)})
		}
	}
	add(100, func(int) string { return "" })
	add(3, func(int) string { return "it is silent" })
	if rows := unconfirmedRows(nodes); len(rows) != 1+3 {
		t.Errorf("got the rows %v, want a header and 3 rows", rows)
	}
	add(30, func(i int) string { return fmt.Sprint("reason ", i) })
	add(5000, func(int) string { return "it is late" })
	rows := unconfirmedRows(nodes)
	if len(rows) != 1+maxUnconfirmedRows+1 || rows[1][0].text != "dev-133 and 4999 more" || rows[len(rows)-1][0].text != "12 more" {
		t.Errorf("got the rows %v, want them grouped by reason and truncated", rows)
	}
}

//go:build integration

package history_test

import (
	"fmt"

	"github.com/parley-mesh/parley/test/tools/history"
)

// The checker detects a message that was handled although its call reported it as not delivered.
func Example() {
	h := history.New(history.Bounds{})
	node2 := h.Node("node2", 1)
	s := h.Sender(history.SenderConfig{Name: "caller 1", From: "node1", To: "node2", Kind: history.Send})

	m := s.Next(0, 100)
	b := m.Append(nil)
	s.Return(m, history.Return{Outcome: history.Refused})
	node2.Handled(b)

	for _, row := range h.Check().Rows {
		if len(row.Violations) > 0 {
			fmt.Println(row.Promise, row.Promise.Text(), len(row.Violations))
		}
	}
	// Output: P5 NOT DELIVERED is true 1
}

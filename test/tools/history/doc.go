// Package history records what a run of nodes has done and says which promises it
// broke.
//
// A Recorder is told what was sent, what the calls returned, what was handled, who
// saw whom, and what was done to the nodes and the network. A History is that record
// in memory, and has one validator for each promise; see Promise.
//
//	h := history.New(history.Bounds{})
//	node2 := h.Node("node2", 1)
//	s := h.Sender(history.SenderConfig{Name: "caller 1", From: "node1", To: "node2", Kind: history.Send})
//	m := s.Next(0, 100)
//	err := mail.Send(ctx, "node2", "topic", m.Append(nil)) // whose handler calls node2.Handle(body) and Done
//	s.Return(m, history.Return{Outcome: history.OK})
//	h.Verify(t, history.Floor{Handled: 1})
//
// Processes record to a file each (OpenLog), by lines that survive their death, and
// Load makes one History of the files. Times are those of one machine: all processes
// of a run share its clock.
//
// A promise that was never put to the test holds for nothing, so each validator
// counts what it has checked, and a Floor says how much must have happened.
package history

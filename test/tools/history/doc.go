// Package history records the events of a test run, and checks them against Parley's guarantees.
//
// A Recorder records sends, call results, handler runs, membership views, and the faults injected into nodes and the
// network. A History keeps that record in memory, and has a validator for each guarantee; see Promise.
//
//	h := history.New(history.Bounds{})
//	node2 := h.Node("node2", 1)
//	s := h.Sender(history.SenderConfig{Name: "caller 1", From: "node1", To: "node2", Kind: history.Send})
//	m := s.Next(0, 100)
//	err := mail.Send(ctx, "node2", "topic", m.Append(nil)) // whose handler calls node2.Handle(body) and Done
//	s.Return(m, history.Return{Outcome: history.OK})
//	h.Verify(t, history.Floor{Handled: 1})
//
// In a multi-process run, each process records to its own file (OpenLog), which survives a crash, and Load merges the
// files into one History. All processes must run on one machine, so that they share a clock.
//
// A promise that was never exercised passes trivially. So each validator counts its checks, and a Floor sets the
// minimum activity for a run to pass.
package history

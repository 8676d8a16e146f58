package cli

import "github.com/parley-mesh/parley/internal/monitor/status"

func storeRows(s status.Store) (rows [][]cell) {
	add := func(colour, text string) { rows = append(rows, []cell{{s.Name, faint}, {text, colour}}) }
	switch {
	case s.Disabled != "":
		add(red, sprintf("disabled: %s; %s", s.Disabled, s.Remedy))
	case s.Remedy != "":
		add(red, sprintf("%s; %s", s.WriteError, s.Remedy))
	case s.WriteError != "":
		add(red, sprintf("writes are failing: %s", s.WriteError))
	}
	if s.HasDamage() {
		add(yellow, `damaged; run "parley doctor" for details`)
	}
	return rows
}

func localStoreRows(stats any) (rows [][]cell) {
	parts, _ := stats.(map[string]any)
	for _, name := range []string{"outbox", "shared_outbox", "inbox"} {
		fields, _ := parts[name].(map[string]any)
		s := status.Store{Name: name}
		s.Disabled, _ = fields["disabled"].(string)
		s.Remedy, _ = fields["remedy"].(string)
		s.WriteError, _ = fields["write_error"].(string)
		rows = append(rows, storeRows(s)...)
	}
	return rows
}

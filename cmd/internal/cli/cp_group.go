package cli

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// cpFanout is how many members get a file at once.
const cpFanout = 4

// toGroup sends the file to each member of a group, and prints a line for each.
func (t *transfer) toGroup(ctx context.Context) error {
	start := time.Now()
	lookup, cancel := context.WithTimeout(ctx, t.Duration("timeout"))
	members, err := t.agent.Recipients(lookup, t.to)
	cancel()
	if err != nil {
		return err
	}
	lines := make([]receiptLine, len(members.Alive))
	slots := make(chan struct{}, cpFanout)
	var transfers sync.WaitGroup
	for i, member := range members.Alive {
		slots <- struct{}{}
		transfers.Go(func() {
			defer func() { <-slots }()
			lines[i] = t.toMember(ctx, member)
		})
	}
	transfers.Wait()
	lines = append(lines, failureLines(api.Missed(members.Unreached, t.Bool("alive")))...)
	if err := cmp.Or(t.printReceipt(lines), context.Cause(ctx)); err != nil {
		return err
	}
	missed := 0
	for _, l := range lines {
		if l.Error != "" {
			missed++
		}
	}
	if missed > 0 {
		return api.NewFault(api.CodePartial, "", sprintf("cp failed for %d of %s of %s; the lines above say why, and --alive ignores members that are down",
			missed, counted(len(lines), "member"), t.to.Node), nil)
	}
	if !t.Bool("json") {
		t.say("%s is at %s of %s: %s, verified, in %s", t.file.Name, counted(len(lines), "member"), t.to.Node, amount(t.file.Size), short(time.Since(start)))
	}
	return nil
}

func (t *transfer) toMember(ctx context.Context, member string) receiptLine {
	one := *t
	one.to.Node, one.parallel = member, true
	err := one.run(ctx)
	if err == nil {
		return receiptLine{Node: member, Outcome: "copied", Path: one.done.Path, SHA256: one.done.SHA256}
	}
	line := receiptLine{Node: member, Outcome: api.NotDelivered, Error: err.Error()}
	if one.begun {
		line.Outcome = api.Unknown
	}
	if f, ok := errors.AsType[*api.Fault](err); ok {
		line.Code = f.Code
	}
	return line
}

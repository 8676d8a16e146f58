package cli

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/control/api"
)

// repeat calls update count times, or until an interrupt if count is 0. --timeout applies to each call.
func (o *clusterOptions) repeat(ctx context.Context, c *command.Invocation, count int, interval time.Duration, update func(context.Context, admin.Cluster) error) error {
	if o.timeout <= 0 {
		return usage("--timeout is %v; it must be greater than 0", o.timeout)
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		return o.connect(ctx, c, func(ctx context.Context, m admin.Cluster) error {
			tick := time.NewTicker(interval)
			defer tick.Stop()
			for n := 1; ctx.Err() == nil; n++ {
				one, cancel := context.WithTimeout(ctx, o.timeout)
				err := update(one, m)
				cancel()
				if ctx.Err() == nil && (err != nil || n == count) {
					return err
				}
				select {
				case <-tick.C:
				case <-ctx.Done():
				}
			}
			return nil
		})
	})
}

func onScreen(c *command.Invocation) bool {
	return c.Getenv("TERM") != "dumb" && terminal.ShowsEscapes(c.Stdout)
}

func redraw(c *command.Invocation, text string) error {
	if onScreen(c) {
		text = screenFrame(text, terminal.Rows(c.Stdout))
	}
	return c.Print(text + "\n")
}

// screenFrame truncates text to the screen height (0 if unknown), and adds the escape codes that draw it over the
// previous frame. Each frame restores the terminal's modes, so no cleanup is needed on exit.
func screenFrame(text string, height int) string {
	const home, eraseLine, eraseBelow, wrapOff, wrapOn = "\x1b[H", "\x1b[K", "\x1b[J", "\x1b[?7l", "\x1b[?7h"
	lines, foot := strings.Split(text, "\n"), "Press Ctrl-C to exit."
	if room := height - 2; room > 0 && len(lines) > room {
		if cut := len(lines) - 1 - room; cut > 0 {
			foot = counted(cut, "more line") + ". " + foot
		}
		lines = lines[:room]
	}
	return home + wrapOff + strings.Join(append(lines, foot), eraseLine+"\n") + eraseBelow + wrapOn
}

func (o *membersOptions) watchMembers(ctx context.Context, c *command.Invocation, keep func(api.Member) bool) error {
	var shown map[string]api.Member
	return o.repeat(ctx, c, 0, 500*time.Millisecond, func(ctx context.Context, m admin.Cluster) error {
		all, err := m.Members(ctx)
		if err != nil {
			return err
		}
		before := shown
		shown = make(map[string]api.Member)
		var changed []api.Member // includes members that no longer match the filter
		for _, m := range all {
			old, was := before[m.Name]
			old.Route = m.Route // a route change is not a change of the member
			if keep(m) {
				shown[m.Name] = m
			}
			if (was || keep(m)) && !reflect.DeepEqual(old, m) {
				changed = append(changed, m)
			}
		}
		switch {
		case o.json:
			return o.print(c, changed)
		case onScreen(c) || !reflect.DeepEqual(before, shown):
			return redraw(c, tableText(c, o.rows(slices.DeleteFunc(all, func(m api.Member) bool { return !keep(m) }))))
		}
		return nil
	})
}

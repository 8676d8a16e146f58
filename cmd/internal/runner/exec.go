package runner

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/codec"
)

var errNobodyWaits = errors.New("nobody waits for the answer any more")

// Exec returns a function that runs command once for each message.
func Exec(command string, env ...string) Func {
	return func(ctx context.Context, m api.Message) ([]byte, error) {
		proven := ""
		if m.Proven {
			proven = "yes"
		}
		// A program that is there now may run, and be removed before it fails.
		doomed := shell.SingleProgram.MatchString(command) && shell.LacksProgram(command)
		reply, err := shell.Output(ctx, command, m.Body, api.MaxMessage, slices.Concat([]string{
			"PARLEY_FROM=" + m.From, "PARLEY_PROVEN=" + proven, "PARLEY_REMOTE=" + m.Remote, "PARLEY_TO=" + m.Group,
			"PARLEY_TOPIC=" + m.Topic, "PARLEY_ID=" + m.ID, "PARLEY_KIND=" + m.Kind,
		}, headerVariables(m.Headers), env)...)
		if doomed {
			if missing := shell.WhyNotStarted(ctx, command, err); missing != nil {
				return nil, &shell.StartError{Err: missing}
			}
		}
		return reply, err
	}
}

// headerVariables returns h as the environment of a command.
func headerVariables(h codec.Headers) (env []string) {
	for name, value := range h.All() {
		env = append(env, "PARLEY_HEADER_"+strings.NewReplacer("-", "_", ".", "_").Replace(strings.ToUpper(name))+"="+value)
	}
	return env
}

//go:build unix

package cli

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// makeIdentities creates an invited identity in "founded/identity", and a manually issued one in "issued".
func makeIdentities(t *testing.T) {
	for _, line := range []string{"parley init --setup --ca first --data-dir founded --bind 127.0.0.1 host1", "parley ca issue --init --ca second issued"} {
		var out strings.Builder
		if code := Run(t.Context(), strings.Fields(line), Streams{Stdout: io.Discard, Stderr: &out}); code != 0 {
			t.Fatalf("%s: exit code %d: %s", line, code, &out)
		}
	}
}

func TestOnlyAnInvitedIdentityChangesTheDefaults(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	makeIdentities(t)
	for dir, want := range map[string]bool{"founded/identity": true, "issued": false, "missing": false, "": false} {
		if got := isInvited(dir); got != want {
			t.Errorf("isInvited(%q) = %v, want %v", dir, got, want)
		}
	}
}

func TestRetryJoinWaitsForTheClock(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	synctest.Test(t, func(t *testing.T) { // each bubble starts at the same time
		time.Sleep(time.Hour + time.Minute) // certificates are backdated by an hour
		makeIdentities(t)
	})
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		open := func(o agentOptions) error {
			o.Identity = "issued"
			c := &command.Invocation{Console: new(command.Console)}
			if err := o.takeInvitation(c); err != nil {
				t.Fatal(err)
			}
			_, err := o.openMembership(t.Context(), c, slog.New(slog.NewTextHandler(&log, nil)))
			return err
		}
		seeds := []string{"127.0.0.1:1"}
		if err := open(agentOptions{join: seeds}); err == nil || !strings.Contains(err.Error(), "correct the clock") {
			t.Errorf("with --join: got %v, want advice to correct the clock", err)
		}
		if err := open(agentOptions{retryJoin: seeds}); err != nil || strings.Count(log.String(), "waiting for the clock") != 1 {
			t.Errorf("with --retry-join: got %v, want success after one log line: %s", err, &log)
		}
	})
}

func TestSetupRepeatsTheFlagsOfALeaf(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	makeIdentities(t)
	for given, want := range map[string]string{"": "", "--leaf --save-power": " --leaf on --save-power", "--leaf off": " --leaf off"} {
		_, stderr, code := runMain(t, strings.Fields("init host1 --setup --ca first --data-dir founded --bind 127.0.0.1:0 "+given)...)
		if code != 0 || !strings.HasSuffix(stderr, "--bind 127.0.0.1:0"+want+"\n") {
			t.Errorf("with %q: exit code %d: %s", given, code, stderr)
		}
	}
}

func TestJoinOutlastsBusySeeds(t *testing.T) {
	for _, c := range []struct {
		name   string
		busy   time.Duration
		then   error
		want   error
		within time.Duration
	}{
		{"a mass start", 5 * time.Minute, nil, nil, 7 * time.Minute},
		{"no seed", 0, trust.ErrNoSeed, trust.ErrNoSeed, agent.JoinTime},
		{"a frozen seed", time.Hour, nil, trust.ErrSeedsBusy, 12 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			_, err := retryWhileSeedsBusy(t.Context(), func(ctx context.Context) (membership, error) {
				<-ctx.Done()
				if time.Since(begun) < c.busy {
					return membership{}, invitationFault(errors.Join(trust.ErrNoSeed, trust.ErrSeedsBusy))
				}
				return membership{}, c.then
			})
			if !errors.Is(err, c.want) || time.Since(begun) > c.within {
				t.Errorf("%s: got %v after %v, want %v within %v", c.name, err, time.Since(begun), c.want, c.within)
			}
		})
	}
}

//go:build unix

package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// configFile is a fake configuration file for an agent.
type configFile struct {
	handlers []runner.Spec
	err      error
}

func (f *configFile) start(t *testing.T) *Agent {
	return startAgentWith(t, Config{
		Handlers: f.handlers, LogLevel: new(slog.LevelVar),
		Reread: func() (Settings, error) { return Settings{Handlers: f.handlers}, f.err },
	})
}

func handlerOf(topic, line string, worker bool) runner.Spec {
	return runner.Spec{Topics: []string{topic}, Line: line, Worker: worker, Parallel: 1}
}

func ask(t *testing.T, a *Agent, topic string) string {
	t.Helper()
	reply, err := a.Mail.Request(t.Context(), "agent", topic, nil)
	if err != nil {
		t.Errorf("request to %s: %v", topic, err)
	}
	return strings.TrimSpace(string(reply))
}

func TestReloadReportsChanges(t *testing.T) {
	t.Parallel()
	file := &configFile{}
	a := file.start(t)
	reload := func(want string, handlers ...runner.Spec) {
		t.Helper()
		file.handlers = handlers
		r, err := a.Reload(t.Context(), api.ReloadOptions{})
		got := fmt.Sprintf("+%d ~%d -%d =%d %v", r.Added, r.Replaced, r.Removed, r.Unchanged, err)
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	reload("+2 ~0 -0 =0 <nil>", handlerOf("a", "echo 1", false), handlerOf("b", "echo b", false))
	if a.grace() != handlersGrace {
		t.Errorf("after a reload added handlers: got grace %v, want handlersGrace", a.grace())
	}
	reload("+0 ~1 -0 =1 <nil>", handlerOf("b", "echo b", false), handlerOf("a", "echo 2", false))
	reload("./missing does not exist", handlerOf("a", "./missing", false))

	file.err = errors.New("line 3 is wrong")
	reload("the old configuration remains in effect: line 3 is wrong")
	if got := ask(t, a, "a"); got != "2" || a.lastReload().Error == "" {
		t.Errorf("after two failed reloads: got reply %q and last reload %+v, want 2 and an error", got, a.lastReload())
	}
	file.err = nil
	reload("+0 ~0 -1 =0 <nil>")
	if a.lastReload().Error != "" {
		t.Errorf("after a successful reload: got %+v, want no error", a.lastReload())
	}
}

func TestReloadReplacesWorkersOnDemand(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "code")
	deploy := func(version string) {
		if err := os.WriteFile(script, []byte(version), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	deploy("v1")
	worker := `v=$(cat ` + script + `); while read -r m; do id=${m#*'"id":'}; echo "{\"id\":${id%%,*},\"body\":\"$v\"}"; done`
	a := (&configFile{handlers: []runner.Spec{handlerOf("t", worker, true)}}).start(t)
	ask(t, a, "t")
	deploy("v2")
	for _, step := range []struct {
		workers bool
		want    string
	}{{false, "v1"}, {true, "v2"}} {
		_, err := a.Reload(t.Context(), api.ReloadOptions{Workers: step.workers})
		if got := ask(t, a, "t"); got != step.want || err != nil {
			t.Errorf("with Workers %v: got %q, %v; want %q", step.workers, got, err, step.want)
		}
	}
}

func TestAgentIsNotReadyBeforeItsHandlers(t *testing.T) {
	t.Parallel()
	file := &configFile{handlers: []runner.Spec{handlerOf("t", "echo no module >&2; exit 1", true)}}
	a := file.start(t)
	testwait.For(t, "two failures", func() bool { return a.handlerStates()[0].Failures >= 2 })
	if err := a.checkReady(t.Context(), true); err == nil || !strings.Contains(err.Error(), "has not started") {
		t.Errorf("got %v, want an error that the handler has not started", err)
	}
	if info, _ := a.Info(t.Context()); info.NotReady {
		t.Errorf("a client that is itself a handler would wait for the handlers: %s", info.NotReadyReason)
	}
	file.handlers = []runner.Spec{handlerOf("t", "cat", false)}
	if _, err := a.Reload(t.Context(), api.ReloadOptions{}); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the agent is ready", func() bool { return a.checkReady(t.Context(), true) == nil })
}

func TestInfoAndReadyzAgree(t *testing.T) {
	t.Parallel()
	a := new(configFile).start(t)
	testwait.For(t, "a lone agent is ready", func() bool { return a.checkReady(t.Context(), true) == nil })
	failed := &checkResult{done: make(chan struct{}), err: errors.New("deadlock")}
	close(failed.done)
	a.selfCheck.mu.Lock()
	a.selfCheck.running = failed
	a.selfCheck.mu.Unlock()

	w := httptest.NewRecorder()
	a.monitorRoutes().ServeHTTP(w, httptest.NewRequest("GET", "/readyz", nil))
	if info, _ := a.Info(t.Context()); !info.NotReady || w.Body.String() != "not ready: "+info.NotReadyReason+"\n" {
		t.Errorf("/readyz answers %q, and info has NotReady %v with the reason %q", w.Body, info.NotReady, info.NotReadyReason)
	}
}

func TestShutdownSucceedsAfterStoppingAJobAtGraceExpiry(t *testing.T) {
	t.Parallel()
	begun := filepath.Join(t.TempDir(), "begun")
	said := make(chan string, 10)
	a := startAgentWith(t, Config{
		Handlers: []runner.Spec{handlerOf("t", ": >"+begun+"; sleep 3600", false)}, Grace: 2 * time.Second,
		Notice: func(format string, args ...any) { said <- fmt.Sprintf(format, args...) },
	})
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if a.Mail.Send(ctx, "agent", "t", nil) == nil {
			t.Error("the job counts as handled")
		}
	})
	testwait.For(t, "the job", func() bool {
		_, err := os.Stat(begun)
		return err == nil
	})
	if err := a.Leave(t.Context()); err != nil {
		t.Error(err)
	}
	if got := testwait.Receive(t, "a note", said); !strings.HasPrefix(got, "stopped 1 job that had not finished within --grace") {
		t.Errorf("got notice %q, want one about 1 stopped job", got)
	}
}

func TestStoppingAgentRefusesAReload(t *testing.T) {
	t.Parallel()
	a := new(configFile).start(t)
	if err := a.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Reload(t.Context(), api.ReloadOptions{}); !errors.Is(err, hub.ErrStopping) {
		t.Errorf("got %v, want ErrStopping", err)
	}
}

func TestReloadIgnoresAHandlerThatALaterOneRemoves(t *testing.T) {
	t.Parallel()
	file := new(configFile)
	a := file.start(t)
	file.handlers = []runner.Spec{handlerOf("t", "sleep 3600", true)}
	first := make(chan error, 1)
	go func() {
		_, err := a.Reload(t.Context(), api.ReloadOptions{})
		first <- err
	}()
	testwait.For(t, "the first reload", func() bool { return a.lastReload() != nil })
	file.handlers = nil
	_, err := a.Reload(t.Context(), api.ReloadOptions{})
	if err := errors.Join(err, <-first); err != nil {
		t.Error(err)
	}
}

func TestShutdownThatDropsPushesFails(t *testing.T) {
	t.Parallel()
	a := startAgentWith(t, Config{Handlers: []runner.Spec{handlerOf("t", "sleep 3600", false)}, Grace: 2 * time.Second})
	for range 3 {
		if err := a.Mail.Push(t.Context(), "agent", "t", nil); err != nil {
			t.Fatal(err)
		}
	}
	testwait.For(t, "the first job", func() bool { return a.handlerStates()[0].Running == 1 })
	if err := a.Leave(t.Context()); err == nil || !strings.Contains(err.Error(), " 3 received pushes") || strings.Contains(err.Error(), "\n") {
		t.Errorf("got %v, want one line that counts the pushes", err)
	}
}

func TestLeaveTimeoutReportsMaximumShutdownTime(t *testing.T) {
	t.Parallel()
	finish := filepath.Join(t.TempDir(), "finish")
	job := handlerOf("t", "until [ -e '"+finish+"' ]; do sleep 0.1; done", false)
	a := startAgentWith(t, Config{Handlers: []runner.Spec{job}, Grace: 50 * time.Second})
	if err := a.Mail.Push(t.Context(), "agent", "t", nil); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the job", func() bool { return a.handlerStates()[0].Running == 1 })
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if err := a.Leave(expired); err == nil || !strings.Contains(err.Error(), "it should exit within 53s") {
		t.Errorf("got %v, want the grace with its overtime", err)
	}
	if err := os.WriteFile(finish, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestReloadAppliesOnlyEditedTags(t *testing.T) {
	t.Parallel()
	file := map[string]string{"role": "web", "zone": "a", "rack": "1"}
	a := startAgentWith(t, Config{LogLevel: new(slog.LevelVar), Reread: func() (Settings, error) { return Settings{Tags: maps.Clone(file)}, nil }})
	reload := func(want map[string]string) {
		t.Helper()
		if _, err := a.Reload(t.Context(), api.ReloadOptions{}); err != nil || !maps.Equal(a.tags(), want) {
			t.Errorf("got %v, %v; want %v", a.tags(), err, want)
		}
	}
	reload(file)
	if _, err := a.Tags(t.Context(), api.TagChange{Delete: []string{"role"}, Set: map[string]string{"zone": "b", "state": "draining"}}); err != nil {
		t.Fatal(err)
	}
	reload(map[string]string{"zone": "b", "rack": "1", "state": "draining"})
	file = map[string]string{"role": "web", "zone": "c", "new": ""}
	reload(map[string]string{"zone": "c", "new": "", "state": "draining"})
}

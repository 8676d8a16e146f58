//go:build unix

package cli

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/status"
)

// cannedAgent returns a client of a fake agent that answers each path with a fixed JSON text, which may be a fault.
func cannedAgent(t *testing.T, answers map[string]string) *admin.Client {
	t.Helper()
	t.Chdir(t.TempDir()) // keeps the socket path short
	socket, err := net.Listen("unix", "agent.sock")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: socket, Config: &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answer, ok := answers[r.URL.Path]
			if !ok && r.URL.Path != api.PathSession {
				t.Errorf("unexpected call of %s", r.URL.Path)
			}
			if strings.HasPrefix(answer, `{"code":`) {
				w.WriteHeader(http.StatusBadRequest)
			}
			_, _ = io.WriteString(w, answer)
		}),
	}}
	server.Start()
	t.Cleanup(server.Close)
	client := admin.New("agent.sock")
	t.Cleanup(client.Close)
	return client
}

func TestMembersAreCountedWithoutStatistics(t *testing.T) {
	for name, answers := range map[string]map[string]string{
		// Listing the members would make the agent fetch all their services.
		"an agent that counts": {
			"/v1/info": `{"members":{"alive":3,"left":2,"failed":1}}`,
		},
		"an older agent": {
			"/v1/info": `{}`,
			"/v1/members": `[{"status":"alive"},{"status":"left"},{"status":"alive"},
				{"status":"failed"},{"status":"left"},{"status":"alive"}]`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			info, err := infoWithMembers(t.Context(), cannedAgent(t, answers))
			if err != nil {
				t.Fatal(err)
			}
			if want := (api.MemberCounts{Alive: 3, Left: 2, Failed: 1}); *info.Members != want {
				t.Errorf("got %+v, want %+v", *info.Members, want)
			}
		})
	}
}

func TestInfoOfAnotherNode(t *testing.T) {
	report := &status.Report{
		Handlers: []status.Handler{
			{Topics: []string{"job"}, Groups: []string{"@pool"}, Slots: 4, Ready: 4, Trouble: status.NotNow, NotNowInARow: 7, LastFailure: "no database"},
			{Trouble: status.Crashing},
			{Trouble: status.Crashing, Worker: true, LastCrash: "no memory"},
		},
		Reload:      status.Reload{Time: time.Now(), Refused: true},
		DeadLetters: 2,
	}
	var text strings.Builder
	for _, row := range nodeRows(nodeInfo{Name: "node2", Answer: status.Answer{Report: report}}) {
		text.WriteString(row[0].text + ": " + row[1].text + "\n")
	}
	for _, want := range []string{
		"handler: for job in @pool, 4 of 4 slots ready", "7 messages in a row not handled: no database",
		"it cannot run: see the node's log for the error", "it keeps crashing: no memory", "reload: rejected", "outbox: 2 dead letters",
	} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("no %q in\n%s", want, &text)
		}
	}
}

func TestRemoteInfoReportsThatAgentIsTooOld(t *testing.T) {
	agent := cannedAgent(t, map[string]string{
		api.PathExamine: `{"code":"usage","exit":1,"message":"cannot parse the request's JSON: json: unknown field \"report\""}`,
	})
	if _, err := askNode(t.Context(), agent, "node2"); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("got error %v, want one that says the agent is too old", err)
	}
}

package session_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// connectScoped opens a websocket with a ticket that has the given scopes.
func (a *agent) connectScoped(scopes ...string) *peer {
	token, readErr := os.ReadFile(a.info.HTTP.TokenFile)
	req, err := http.NewRequest("POST", a.info.HTTP.URL+"/v1/tickets?"+url.Values{"scope": scopes}.Encode(), nil)
	if err := cmp.Or(readErr, err); err != nil {
		a.t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		a.t.Fatal(err)
	}
	defer resp.Body.Close()
	var issued struct{ Ticket string }
	readErr = json.NewDecoder(resp.Body).Decode(&issued)
	ws, _, err := websocket.Dial(a.t.Context(), a.info.HTTP.URL+"/v1/ws?ticket="+issued.Ticket, nil)
	if err := cmp.Or(readErr, err); err != nil {
		a.t.Fatal(err)
	}
	conn := websocket.NetConn(context.Background(), ws, websocket.MessageBinary)
	p := newPeer(a.t, conn, conn)
	p.sync()
	return p
}

// isForbidden sends a frame and reports whether the agent forbids it. It relies on the agent rejecting a frame before
// reading the next.
func (p *peer) isForbidden(line string) (forbidden bool) {
	p.send("%s\n"+`{"type":"hello","ref":99}`, line)
	for {
		f, err := p.read()
		if err != nil {
			p.t.Fatal(err)
		}
		if f.Ref == frame.NumberRef(99) {
			return forbidden
		}
		forbidden = forbidden || f.Error != nil && f.Error.Code == api.CodeForbidden
	}
}

func TestScopesAgainstEveryFrame(t *testing.T) {
	const worker = "listen,subscribe t*;enter @g"
	const asker = "request t*;members *"
	scopes := []string{
		"send t*", "request t*", "push t*", "outbox t*", "broadcast t*", "publish t*", "subscribe t*", "* t*",
		"listen t*", "watch t*", "enter *", "members *", "* other;listen other", worker, "read t*", "write t*", "read,write other", asker,
	}
	rows := []struct {
		kind, fields string
		allowedBy    []string
	}{
		// The fast path.
		{"send", `"ref":1,"node":"b","topic":"t"`, []string{"send t*", "* t*"}},
		{"request", `"ref":2,"node":"b","topic":"t"`, []string{"request t*", "* t*", asker}},
		{"publish", `"topic":"t"`, []string{"publish t*", "* t*"}},

		{"send", `"ref":3,"node":"b","topic":"t","wait":true`, []string{"send t*", "* t*"}},
		{"send", `"ref":4,"node":"b"`, nil},
		{"push", `"node":"b","topic":"t"`, []string{"push t*", "* t*"}},
		{"push", `"ref":5,"node":"b","topic":"t"`, []string{"push t*", "* t*"}},
		{"outbox", `"ref":6,"node":"c","topic":"t"`, []string{"outbox t*", "* t*"}},
		{"broadcast", `"ref":7,"topic":"t"`, []string{"broadcast t*", "* t*"}},
		{"publish", `"ref":8,"topic":"t","keep":true`, []string{"publish t*", "* t*"}},
		{"subscribe", `"ref":9,"topic":"t.*"`, []string{"subscribe t*", "* t*", worker}},
		{"subscribe", `"ref":10,"topic":"*"`, nil},
		{"subscribe", `"ref":11,"topic":"t.x","group":"@g"`, []string{worker}},
		{"listen", `"ref":12,"topics":["t.x"]`, []string{"listen t*", worker}},
		{"listen", `"ref":13,"topics":["t.x"],"watch":true`, []string{"listen t*", "watch t*", worker}},
		{"listen", `"ref":14,"topics":["t.x"],"watch":true,"answer":true`, []string{"listen t*", worker}},
		{"listen", `"ref":15,"topics":["t.x"],"answer":true,"groups":["@g"]`, []string{worker}},
		{"listen", `"ref":16,"topics":["t.x"],"answer":true,"groups":["@g","@h"]`, nil},
		{"listen", `"ref":17,"topics":["t.x","u"]`, nil},
		{"listen", `"ref":18`, nil},
		{"maps", `"ref":21`, scopes},
		{"map_get", `"ref":22,"map":"t","key":"k"`, []string{"read t*"}},
		{"map_list", `"ref":23,"map":"t"`, []string{"read t*"}},
		{"map_watch", `"ref":24,"map":"t"`, []string{"read t*"}},
		{"map_set", `"ref":25,"map":"t","key":"k","body":"1"`, []string{"write t*"}},
		{"map_hold", `"ref":26,"map":"t","key":"k","body":"1"`, []string{"write t*"}},
		{"map_delete", `"ref":27,"map":"t","key":"k"`, []string{"write t*"}},
		{"members", `"ref":28`, []string{"members *", asker}},
		{"audience", `"ref":30,"topic":"t"`, []string{asker}},
		{"audience", `"ref":31,"topic":"u"`, nil},
		{"query", `"ref":32,"topic":"t","to":"@none"`, []string{asker}},
		{"query", `"ref":33,"topic":"u","to":"@none"`, nil},
		{"job", `"ref":29,"id":"c/1"`, scopes}, // see TestScopesReachOnlyJobsOfTheirTopics
		{"hello", `"ref":19`, scopes},
		{"flush", `"ref":20`, scopes},
		{"answer", `"ref":12,"seq":1`, scopes},
		{"drain", `"ref":12`, scopes},
		{"cancel", `"ref":12`, scopes},
	}
	a, b := startPair(t)
	serve(a.connect(), b.connect(), "b", 1)
	untested := frame.ClientTypes()
	for _, scope := range scopes {
		p := a.connectScoped(strings.Split(scope, ";")...)
		for _, row := range rows {
			untested = slices.DeleteFunc(untested, func(kind string) bool { return kind == row.kind })
			line := `{"type":"` + row.kind + `",` + row.fields + "}"
			if forbidden := p.isForbidden(line); forbidden == slices.Contains(row.allowedBy, scope) {
				t.Errorf("%s with %q: got forbidden = %v, want the opposite", line, scope, forbidden)
			}
		}
	}
	if len(untested) > 0 {
		t.Errorf("the frames %s lack a row in this test", untested)
	}
}

func TestScopedClientCannotUseUpOthersKeys(t *testing.T) {
	a, b := startPair(t)
	service := b.connect()
	service.send(`{"type":"listen","ref":1,"answer":true}`)
	service.expect(frame.TypeAttached)
	first := a.connect() // its message opens the fast path
	first.send(`{"type":"send","ref":1,"node":"b","wait":true,"timeout":%q}`, testwait.Limit)
	service.answer(service.expect(frame.TypeMessage), nil)
	first.expect(frame.TypeResult)
	const send = `{"type":"send","ref":1,"node":"b","topic":%q,"key":"order-17","wait":true,"timeout":%q}`
	for topic, p := range map[string]*peer{"chat": a.connectScoped("send chat"), "orders": a.connect()} {
		p.send(send, topic, testwait.Limit)
		service.answer(service.expect(frame.TypeMessage), nil)
		p.expect(frame.TypeResult)
	}
	retry := a.connectScoped("send chat") // the service does not answer a second time
	retry.send(send, "chat", testwait.Limit)
	retry.expect(frame.TypeResult)
}

func TestRetryWithOtherRightsIsNotHandledAgain(t *testing.T) {
	a, b := startPair(t)
	service := b.connect()
	service.send(`{"type":"listen","ref":1,"topics":["t"],"groups":["@g"],"answer":true}`)
	service.expect(frame.TypeAttached)
	whole, scoped := a.connectWebsocket(), a.connectScoped("* t")
	for i, tries := range [][2]*peer{{whole, scoped}, {scoped, whole}} {
		var ids []string
		for _, p := range tries {
			p.send(`{"type":"outbox","ref":1,"node":"away","topic":"t","key":"%d","timeout":%q}`, i, testwait.Limit)
			ids = append(ids, p.expect(frame.TypeResult).Stored.ID)
		}
		if ids[0] != ids[1] {
			t.Errorf("got IDs %s, want the same ID twice", ids)
		}
	}

	var retries []func()
	for _, fields := range []string{`"type":"send","node":"b"`, `"type":"request","node":"b"`, `"type":"request","node":"@g","owner":"o"`} {
		for _, tries := range [][2]*peer{{whole, scoped}, {scoped, whole}} {
			line := fmt.Sprintf(`{%s,"ref":1,"topic":"t","key":"%d","wait":true,"timeout":%q}`, fields, len(retries), testwait.Limit)
			tries[0].send("%s", line)
			service.answer(service.expect(frame.TypeMessage), nil)
			tries[0].expect(frame.TypeResult)
			retries = append(retries, func() {
				tries[1].send("%s", line)
				tries[1].expect(frame.TypeResult)
			})
		}
	}
	go func() { // a second delivery closes the service, which fails the retry
		_, _ = service.read()
		service.conn.Close()
	}()
	for _, retry := range retries {
		retry()
	}
}

func TestScopedClientGetsNoSuggestions(t *testing.T) {
	t.Parallel()
	a := startAgent(t, "payroll", "--data-dir", t.TempDir(), "--group", "auditors")
	service := a.connect()
	service.send(`{"type":"listen","ref":1,"topics":["salaries"],"answer":true}`)
	service.expect(frame.TypeAttached)
	service.send(`{"type":"subscribe","ref":2,"topic":"salaries"}`)
	service.expect(frame.TypeAttached)
	whole, scoped := a.connectWebsocket(), a.connectScoped("* salariez")
	for fields, name := range map[string]string{
		`"type":"send","node":"payrolk"`:    "payroll",
		`"type":"outbox","node":"payrolk"`:  "payroll",
		`"type":"send","node":"payroll"`:    "salaries",
		`"type":"outbox","node":"payroll"`:  "salaries",
		`"type":"publish","require":true`:   "salaries",
		`"type":"send","node":"@auditorz"`:  "@auditors",
		`"type":"outbox","node":"auditors"`: "@auditors",

		`"type":"send","node":"payrolk","wait":true`:   "payroll",
		`"type":"send","node":"@auditorz","wait":true`: "@auditors",
		`"type":"send","node":"payroll","wait":true`:   "salaries",
	} {
		timeout := testwait.Limit
		if strings.Contains(fields, "wait") { // these fail only when their timeout expires
			timeout = 300 * time.Millisecond
		}
		answerTo := func(p *peer) string {
			p.send(`{%s,"ref":1,"topic":"salariez","timeout":%q}`, fields, timeout)
			f := p.expect(frame.TypeFault, frame.TypeResult)
			return string(f.Append(nil))
		}
		// An outbox call omits its suggestion if the receiver is slow to provide one.
		testwait.For(t, fields+" suggests "+name, func() bool { return strings.Contains(answerTo(whole), name) })
		if text := answerTo(scoped); strings.Contains(text, name) {
			t.Errorf("%s: the response reveals a name: %s", fields, text)
		}
	}
}

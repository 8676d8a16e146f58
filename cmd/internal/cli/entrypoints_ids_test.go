package cli_test

import (
	"regexp"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestOnlyCommandsGetShortIDs(t *testing.T) {
	const short, unique = `/1$`, `/\d{18}$`
	m := startMesh(t)
	for _, c := range []struct {
		name    string
		deliver deliverFunc
		want    string
	}{
		{"command", m.command("", "--socket", m.info.Socket), short},
		{"lines", m.command("", "--lines", "--socket", m.info.Socket), short},
		{"gateway", m.gateway, unique},
		{"websocket", m.websocket, unique},
		{"go", m.goClient().deliver, unique},
	} {
		for _, receiver := range []string{c.name, "@" + c.name} {
			d := api.Delivery{Kind: api.KindOutbox, Node: receiver, Topic: "t", Body: []byte("x")}
			got := c.deliver(m.ctx, d, testwait.Limit)
			var id string
			for e := range m.agents["a"].OutboxList(m.ctx, receiver, false) {
				id = e.ID
			}
			if !regexp.MustCompile(c.want).MatchString(id) || c.want == unique && got.body != id {
				t.Errorf("%s: the outbox lists ID %q after %+v, want a match of %s", receiver, id, got, c.want)
			}
		}
	}
}

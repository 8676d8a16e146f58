package unicast

import (
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/sp"
)

// FuzzInboundConn feeds two frames to one connection. A short frame needs an earlier definition.
func FuzzInboundConn(f *testing.F) {
	push := wirefmt.Envelope{Kind: codec.KindPush, From: "a", To: "b", Topic: "t"}
	b, _ := push.Append(nil)
	for _, second := range []string{"S\x03body", "S\x02", "S\x03a body that is too large"} {
		fuzzing.Add(f, wirefmt.Definition{Index: 3, Envelope: b}.Append(nil), []byte(second))
	}
	m := &Messenger{cfg: Config{MaxMessage: 8}}
	f.Fuzz(func(t *testing.T, first, second []byte) {
		var conn inboundConn
		var env wirefmt.Envelope
		m.readPush(&conn, nil, &env, &sp.Inbound{Body: first})
		if r := conn.pushRoute(second); m.readPush(&conn, r, &env, &sp.Inbound{Body: second}) == nil && r != nil {
			d, _ := wirefmt.ParseDefinition(first)
			want, err := wirefmt.ParseEnvelope(d.Envelope, wirefmt.MaxBody)
			if err != nil || d.Index != second[1] || env.From != want.From || env.Topic != want.Topic || protocol.IsReserved(env.Topic) || len(env.Body) > 8 {
				t.Fatalf("frame %x after %x parsed to %+v, which does not match the definition", second, first, env)
			}
		}
	})
}

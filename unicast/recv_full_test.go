package unicast_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

func TestFullReceiverReportsItsLimit(t *testing.T) {
	for name, row := range map[string]struct {
		newCluster func(testing.TB) *parleytest.Cluster
		roundTrip  time.Duration
	}{
		"plain":              {parleytest.New, time.Millisecond},
		"TLS":                {parleytest.NewSecured, time.Millisecond},
		"TLS and early data": {parleytest.NewSecured, 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const limit = 2
				c := row.newCluster(t)
				c.SetLinks(parleytest.Link{RoundTrip: row.roundTrip})
				c.Start(parley.Config{Name: "collector", Handler: echo, Mail: unicast.MaxIncoming(limit)})
				var senders []*parley.Node
				for i := range limit + 1 {
					senders = append(senders, c.Start(parley.Config{Name: fmt.Sprint("sender", i)}))
				}
				c.Converge()
				time.Sleep(2 * time.Minute) // until the connections of the joins have closed
				send := func(from *parley.Node) error { return from.Mail.Send(t.Context(), "collector", "reading", nil) }
				for _, sender := range senders[:limit] {
					if err := send(sender); err != nil {
						t.Fatal(err)
					}
				}
				begun := time.Now()
				err := send(senders[limit])
				failure, _ := errors.AsType[*unicast.Error](err)
				if !errors.Is(err, unicast.ErrBusy) || failure.Outcome != unicast.NotDelivered || !strings.Contains(err.Error(), "limit of 2 incoming connections") {
					t.Errorf("Send beyond the limit = %v, want ErrBusy, NotDelivered and the limit", err)
				}
				if took := time.Since(begun); took > time.Second {
					t.Errorf("the refusal took %v, want at most 1s", took)
				}
				t.Log(err)
				c.Stop("sender0")
				time.Sleep(time.Second)
				if err := send(senders[limit]); err != nil {
					t.Errorf("after a slot was freed: %v", err)
				}
			})
		})
	}
}

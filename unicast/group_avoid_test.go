package unicast_test

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/feedtest"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// A job goes to a member on its Avoid list when the only other member turns out to be unreachable.
func TestJobStopsAvoidingWhenNoOtherMemberIsReachable(t *testing.T) {
	for name, isStored := range map[string]bool{"sent directly": false, "queued": true} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			front := w.listen(t, "front", nil, unicast.Config{})
			avoided := w.listen(t, "avoided", echo, unicast.Config{})
			if err := friend.Of(avoided).Reserve("$job", func(context.Context, string, []byte) ([]byte, error) { return nil, nil }); err != nil {
				t.Fatal(err)
			}
			if err := w.node("unreachable").Advertise(unicast.ServiceRep, ":1"); err != nil {
				t.Fatal(err)
			}
			cfg := wiring.FeedConfig{Group: "@workers", Topic: "job", Reserved: "$job",
				Members: []string{"avoided", "unreachable"}, Avoid: []string{"avoided"}}
			send := feedtest.Send
			if isStored {
				send = feedtest.SendStored
			}
			_, member, err := send(within(t), friend.Of(front), cfg, nil)
			if member == "unreachable" { // the caller of a Feed offers a job again if it was not delivered
				_, member, err = send(within(t), friend.Of(front), cfg, nil)
			}
			if err != nil || member != "avoided" {
				t.Errorf("got member %q, %v; want avoided, nil", member, err)
			}
		})
	}
}

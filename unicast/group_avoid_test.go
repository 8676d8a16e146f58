package unicast_test

import (
	"context"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

// A job goes to a member on its Avoid list when the only other member turns out to be unreachable.
func TestJobStopsAvoidingWhenNoOtherMemberIsReachable(t *testing.T) {
	for name, prepare := range map[string]func(string) ([]byte, error){
		"sent directly": nil,
		"queued":        func(string) ([]byte, error) { return nil, nil },
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			front := w.listen(t, "front", nil, unicast.Config{})
			avoided := w.listen(t, "avoided", echo, unicast.Config{})
			if err := avoided.Reserve("$job", func(context.Context, string, []byte) ([]byte, error) { return nil, nil }); err != nil {
				t.Fatal(err)
			}
			if err := w.node("unreachable").Advertise(unicast.ServiceRep, ":1"); err != nil {
				t.Fatal(err)
			}
			_, member, err := front.Dispatch(within(t), unicast.Job{Group: "@workers", Topic: "job", Reserved: "$job",
				Members: []string{"avoided", "unreachable"}, Avoid: []string{"avoided"}, Prepare: prepare})
			if err != nil || member != "avoided" {
				t.Errorf("got member %q, %v; want avoided, nil", member, err)
			}
		})
	}
}

package agent

import (
	"errors"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// explainIsolation explains a lookup that failed because this node is cut off from its cluster, in which case the
// receiver may be alive. For any other error, why is empty.
func explainIsolation(err error) (why string, next api.Advice) {
	switch r := refusal(err); {
	case r.Node != "" && errors.Is(err, cluster.ErrFailed):
		return "it does not respond to this node, and " + r.Node + " " + r.Reason, api.Advise("%s", r.Remedy)
	case r.Node != "":
		return "no other node responds to this one, and " + r.Node + " " + r.Reason, api.Advise("%s", r.Remedy)
	case wiring.IsNotJoined(err):
		return wiring.WhyPartial(err), adviseNotJoined(err)
	case errors.As(err, new(wiring.ObserverGap)):
		return "it cannot be looked up, because " + wiring.WhyPartial(err), adviseCutOff()
	case errors.Is(err, wiring.ErrPartialView):
		return whyCutOff + ", so it cannot look up other nodes", adviseCutOff()
	case lacksHome(err):
		return whyCutOff + ", so it lists all other nodes as failed", adviseCutOff()
	}
	return "", api.Advice{}
}

const whyCutOff = "this node is a leaf that cannot reach any home"

func adviseCutOff() api.Advice { return api.Advise("check this machine's network and the members") }

func notJoinedFault(err error) error {
	why, next := explainIsolation(err)
	return api.Failed(api.CodeUnreachable, api.NotDelivered, "the call", why, next, err)
}

func adviseNotJoined(err error) api.Advice {
	switch e, _ := errors.AsType[*wiring.NotJoinedError](err); e.Awaits {
	case wiring.AwaitsRemembered:
		return api.Advise("start one of them, or run alone after %s for each", api.Command("members --forget --name NAME"))
	case wiring.AwaitsInvitationSeeds:
		return api.Advise("start one of them, or see %s for their errors", api.Command("info"))
	case wiring.AwaitsOnlyMember:
		return api.Advise("join through another member, or run %s on that node to see why", api.Command("info"))
	default:
		return api.Advise("start one of them, see %s for their errors, or restart the agent without seeds to run alone", api.Command("info"))
	}
}

// refusal returns the details of a peer's rejection of this node, if any. While this node is rejected, nodes that it
// lists as failed may be alive.
func refusal(err error) cluster.Refusal {
	if lookup, ok := errors.AsType[*cluster.LookupError](err); ok {
		return lookup.Refusal
	}
	return cluster.Refusal{}
}

func lacksHome(err error) bool {
	lookup, ok := errors.AsType[*cluster.LookupError](err)
	return ok && lookup.NoHome
}

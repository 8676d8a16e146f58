package agent

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/rekey"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

func (a *Agent) Keys(ctx context.Context, change api.KeyChange) (r api.KeyReport, err error) {
	if friend.Of(a.parts).Keys() == nil {
		return r, api.NewFault(api.CodeUsage, "", `changing gossip keys at run time requires identities, because the keys are sent between nodes; create identities with "parley ca"`, nil)
	}
	release, err := a.trackAll(ctx)
	defer release()
	if err != nil {
		return r, err
	}
	if change.Do != api.KeysList && friend.Of(a.Cluster).IsCutOff() { // refuse, because nodes that this leaf cannot look up would miss the change
		return r, api.Explain(api.CodeNodeFailed, "", "keys "+change.Do+" failed: "+whyCutOff, adviseCutOff(), nil)
	}
	if err := a.CheckJoined(); err != nil && change.Do != api.KeysList {
		return r, err
	}
	var nodes rekey.Report
	switch change.Do {
	case api.KeysList:
		nodes = friend.Of(a.parts).Keys().List(ctx)
	case api.KeysAdd:
		r.ID, nodes, err = friend.Of(a.parts).Keys().Add(ctx, nil)
	case api.KeysUse:
		nodes, err = friend.Of(a.parts).Keys().Use(ctx, change.ID)
	case api.KeysRemove:
		nodes, err = friend.Of(a.parts).Keys().Remove(ctx, change.ID)
	case api.KeysRotate:
		r.ID, nodes, err = friend.Of(a.parts).Keys().Rotate(ctx)
	default:
		return r, api.NewFault(api.CodeUsage, "", "the key operations are list, add, use, remove and rotate, not "+display.Word(change.Do), nil)
	}
	hasCharter := senderOf(a.Cluster).hasCharter
	if err != nil && hasCharter { // add no advice: err explains how a charter replaces keys
		return r, api.NewFault(api.CodeUsage, "", "keys "+change.Do+" failed: "+err.Error(), err)
	}
	if err != nil {
		return r, keysFault(change, nodes, err)
	}
	for name, n := range nodes {
		row := api.NodeKeys{Node: name, Status: string(cluster.Alive), Keys: n.IDs}
		if n.Err != nil {
			row.Error = reason(n.Err)
		}
		r.Nodes = append(r.Nodes, row)
	}
	for _, m := range a.Cluster.Members() {
		if _, asked := nodes[m.Name]; !asked {
			r.Nodes = append(r.Nodes, api.NodeKeys{Node: m.Name, Status: string(m.Status)})
		}
	}
	slices.SortFunc(r.Nodes, func(a, b api.NodeKeys) int { return strings.Compare(a.Node, b.Node) })
	// A charter needs no warnings, because it delivers the key and the revocations together.
	if !hasCharter {
		r.Warnings = revocationWarnings(nodes.Revocations(), r.Nodes)
	}
	return r, nil
}

func revocationWarnings(lists rekey.Revocations, nodes []api.NodeKeys) (warnings []string) {
	if len(lists.Differing) > 0 {
		warnings = append(warnings, (&rekey.RevocationError{Revocations: lists}).Error()+copyRevoked)
	}
	if lists.Entries == 0 {
		return warnings
	}
	const risk = `; if an entry is missing from the "revoked" file there, the revoked node can get the keys`
	if len(lists.Unreported) > 0 {
		warnings = append(warnings, "the revocation list of "+strings.Join(lists.Unreported, ", ")+" is unknown, because it was not reported"+risk)
	}
	if slices.ContainsFunc(nodes, func(n api.NodeKeys) bool { return n.Status != string(cluster.Alive) }) {
		warnings = append(warnings, `nodes that are down have not reported their revocation lists; run "parley doctor" when they are back`)
	}
	return warnings
}

const copyRevoked = `; check that the "revoked" file is the same on every node. Publish the CA's list with "parley ca revoke --agent NODE", or copy it to each identity directory`

func keysFault(change api.KeyChange, nodes rekey.Report, err error) *api.Fault {
	what := "keys " + change.Do + " failed: " + err.Error()
	if _, ok := errors.AsType[*rekey.RevocationError](err); ok {
		return api.NewFault(api.CodeRefused, "", what+copyRevoked+", then rotate again", err)
	}
	if lockout, ok := errors.AsType[*rekey.LockoutError](err); ok {
		membersDiffer := false
		for _, name := range lockout.Nodes {
			if cause := nodes[name].Err; cause != nil {
				why := reason(cause)
				if errors.Is(cause, unicast.ErrNoListener) {
					why = "its program embeds the library, and does not serve key requests (see rekey.Open)"
				}
				what += " (" + name + ": " + why + ")"
				membersDiffer = membersDiffer || peerCountsOtherMembers(why)
			}
		}
		if membersDiffer {
			what += `. Check that the "revoked" file is the same on every node`
		}
		return api.NewFault(api.CodeRefused, "", what+"; \"parley keys list\" shows what each node has", err)
	}
	code := api.CodeInternal
	if errors.Is(err, rekey.ErrUnknownKey) {
		code = api.CodeUsage
	}
	return api.NewFault(code, "", what+"; \"parley keys list\" shows what each node has", err)
}

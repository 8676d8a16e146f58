package charter

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestDecisionAboutTheClusterIsPendingUntilItIsPublished(t *testing.T) {
	for want, decide := range map[string]func(*Editor){
		"the policy":                func(d *Editor) { must(d.SetPolicy([]byte("node:* * *"))) },
		"the trust in another CA":   func(d *Editor) { d.Trust(newAuthority().Certificate) },
		"the replacement of the CA": func(d *Editor) { check(d.HandOver(newAuthority())) },
		"a new gossip key":          (*Editor).ReplaceGossipKey,
		"the admission of bob":      func(d *Editor) { must(d.Admit("bob", KeyOf(newKey().Public()), nil)) },
	} {
		d := newTestCluster(t).editor
		d.authority.CheckPolicy = func([]byte) ([]string, error) { return nil, nil }
		before := must(d.Sign())
		decide(d)
		after := must(d.Sign())
		if got := d.Pending(d.Replica(before)); len(got) != 1 || got[0].String() != want {
			t.Errorf("got %v, want %s", got, want)
		}
		wantEqual(t, "after publishing "+want, d.Pending(d.Replica(after)), nil)
	}
}

// An outdated copy of the CA issues an invitation offline and then merges the cluster's state. It must drop the
// invitation only if it is unused and a node already has the name.
func TestOnlyUnusedInvitationsForNamesInUseAreDropped(t *testing.T) {
	checkProperty(t, 60, func(t *rapid.T) {
		w := newTestCluster(t)
		offline := w.copy()
		situation := drawFrom(t, "the name is", "held", "held by an issuer", "held by a pattern's node", "invited", "contested", "free")
		var members []string
		var register Bundle
		switch situation {
		case "free":
		case "held by a pattern's node":
			members = []string{"z", "db", "a"}
		default:
			i := w.invite("db", situation == "held by an issuer")
			for range map[string]int{"held": 1, "held by an issuer": 1, "contested": 2}[situation] {
				p, _ := w.admit(i, "db")
				register.NodeCerts = append(register.NodeCerts, p.Bytes())
			}
		}
		if rapid.Bool().Draw(t, "the copy knows the earlier invitation") {
			offline = w.copy()
		}
		replacesInvitation := len(offline.grantsNamed("db")) > 0
		cluster := merged(w.editor.State(), register)

		time.Sleep(time.Minute)
		var want []Change
		isRevoked, isUsed := drawFrom(t, "revoked first", false, false, true), drawFrom(t, "used", false, false, true)
		if isRevoked {
			check(offline.Revoke("db"))
			want = append(want, Change{Kind: ChangeRevocation, Name: "db"})
		}
		invitation, _ := inviteAt(offline, "db")
		if isUsed {
			check(offline.Merge(entry(must(offline.State().Issue(apply(invitation, "db"), w.host, time.Now()))).Encode()))
		}
		hasOtherNode := rapid.Bool().Draw(t, "another node is invited and joins")
		if hasOtherNode {
			other, _ := inviteAt(offline, "web")
			check(offline.Merge(entry(must(offline.State().Issue(apply(other, "web"), w.host, time.Now()))).Encode()))
			want = append(want, Change{ChangeInvitation, "web", other.Grant()})
		}
		check(offline.Merge(cluster.MissingFrom(nil).Encode()))

		isHeld := slices.Contains([]string{"held", "held by an issuer"}, situation) && !isRevoked || members != nil
		wantNames := []string{"db"}
		if !isHeld || isUsed {
			wantNames, want = nil, offline.Pending(cluster)
		} else if len(want) == 0 && replacesInvitation {
			want = []Change{{Kind: ChangeGossipKey}}
		}
		wantEqual(t, "dropped names", must(offline.DropConflicts(cluster, members)), wantNames)
		wantEqual(t, "pending changes", offline.Pending(cluster), want)
		wantEqual(t, "the other node is admitted", conditionOf(offline.State(), "web") == Admitted, hasOtherNode)
		wantEqual(t, "nothing is left to publish", offline.State().Digest() == cluster.Digest(), len(want) == 0)
	})
}

package authority

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

const (
	stateAlive  = string(cluster.Alive)
	stateFailed = string(cluster.Failed)
	stateAway   = "away" // an admitted node that is not alive
)

// Outcome reports how far a charter has been distributed. An unpublished change stays pending in the CA directory.
type Outcome struct {
	Unpublished error          // why no node is known to have the charter
	Nodes       []api.NodeList // the members that should have the charter
	Away        []string       // other admitted nodes, which fetch the charter before they send anything
	Departed    []string       // failed nodes that joined with a pattern, most of which never return
	Unenforced  error          // why a published change may not be in effect yet
	Incomplete  error          // why Nodes may lack some nodes
}

func (r Outcome) Unconfirmed() (names []string) {
	for _, n := range r.Nodes {
		if n.Error != "" {
			names = append(names, n.Node)
		}
	}
	return names
}

func (ed *Editor) publish(ctx context.Context, signed []byte) Outcome {
	return ed.outcomeOf(ed.ask(ctx, admin.CharterCall{Step: admin.StepPublish, Signed: signed}))
}

func (ed *Editor) outcomeOf(failure error) (r Outcome) {
	if failure != nil {
		return Outcome{Unpublished: ed.unpublished(failure)}
	}
	ed.merge(ed.cluster.Bundle)
	_ = ed.save() // on error, the next command fetches the state again
	counted := map[string]bool{ed.cluster.Self.Name: true}
	for _, m := range ed.members() {
		row := api.NodeList{Node: m.Name, Status: m.Status}
		switch {
		case m.Confirmed:
		case m.Status == stateAlive:
			row.Error = cmp.Or(m.Error, "it does not have the charter's gossip key")
		case m.Status == stateFailed && ed.isOfPattern(m):
			r.Departed = append(r.Departed, m.Name)
			continue
		case m.Status == stateFailed && m.Certificate != nil:
			row.Error = "it is down or unreachable, and fetches the charter when it returns"
		default:
			continue
		}
		counted[m.Name] = true
		r.Nodes = append(r.Nodes, row)
	}
	slices.SortFunc(r.Nodes, func(a, b api.NodeList) int { return cmp.Compare(a.Node, b.Node) })
	for _, e := range ed.draft.State().List(time.Now()) {
		if e.Condition == charter.Admitted && !counted[e.Name] {
			r.Away = append(r.Away, e.Name)
		}
	}
	if len(r.Unconfirmed()) == len(r.Nodes) {
		r.Unpublished = ed.unpublished(api.NewFault(api.CodeNoReply, "", "no member has confirmed it", nil))
		return r
	}
	if why := ed.cluster.Incomplete; why != "" {
		r.Incomplete = api.NewFault(api.CodePartial, "", fmt.Sprintf(
			`%s could not list all nodes, so some may not have confirmed (%s); check them with "%s" on a server that has joined, or with a longer --timeout`,
			ed.cluster.Self.Name, display.Line(why), ed.syncCommand()), nil)
	}
	ed.notePublished()
	return r
}

func (ed *Editor) isOfPattern(m trust.Report) bool {
	cert, err := issued.Parse(m.Certificate)
	if err != nil {
		return false
	}
	grant, _ := ed.draft.State().GrantOf(cert.Serial)
	return charter.IsPattern(grant.Name)
}

func (ed *Editor) unpublished(cause error) error {
	ed.notice(`the change is saved, but not in effect yet; publish it with "%s", adding --join HOST if no agent runs here`, ed.syncCommand())
	ed.notice("if the CA is kept offline, copy the secret file %s into the identity directory of a running node, owned by the agent's user", ed.file(charter.FileSigned))
	code := api.CodeUnreachable
	if f, ok := errors.AsType[*api.Fault](cause); ok {
		code = f.Code
	}
	return api.NewFault(code, "", "no node has confirmed the change: "+cause.Error(), cause)
}

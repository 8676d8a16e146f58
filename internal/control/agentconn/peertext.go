package agentconn

import (
	"errors"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
)

// This file recognizes conditions that older agents report only as text. Package wiretext defines the phrases.

func isUnknownRoute(err error) bool {
	f, ok := errors.AsType[*api.Fault](err)
	return ok && f.Code == api.CodeUsage && strings.HasPrefix(f.Message, wiretext.UnknownRoute)
}

func rejectsTopicsField(f *api.Fault) bool {
	return f.Code == api.CodeUsage && strings.Contains(f.Message, wiretext.TopicsField)
}

// legacyBehind returns the ID of the message that blocks e, for an older agent that lacks the Behind field. Such an
// agent reports it only in Why, as "behind node2/17: REASON".
func legacyBehind(e api.OutboxEntry) string {
	rest, found := strings.CutPrefix(e.Why, wiretext.Behind)
	id, _, _ := strings.Cut(rest, ": ")
	if !found || e.Attempts > 0 || !strings.HasPrefix(id, e.Node+"/") { // after an attempt, Why holds the handler's error instead
		return ""
	}
	return id
}

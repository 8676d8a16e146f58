package rights

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/policy"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// Kinds that a scope can have in addition to the message kinds. The last four do not exist in policies.
const (
	kindSubscribe = "subscribe"
	kindEnter     = "enter"
	kindWrite     = "write"  // write to a map
	kindRead      = "read"   // read a map
	kindListen    = "listen" // includes kindWatch
	kindWatch     = "watch"
	kindMembers   = "members"
)

const all = "*"

var (
	// starKinds is the expansion of the kind *. As in a policy, it excludes the kinds that consume messages meant for
	// others. It also excludes the map kinds, because the names in such a scope are meant as topics.
	starKinds = []string{api.KindPush, api.KindSend, api.KindRequest, api.KindBroadcast, api.KindOutbox, api.KindPublish, kindSubscribe}
	mapKinds  = []string{kindRead, kindWrite}
	kinds     = slices.Concat(starKinds, []string{kindListen, kindWatch, kindEnter, kindMembers}, mapKinds)
)

// A Scope has the syntax of a policy line without the sender: comma-separated kinds, followed by topics, groups or
// maps.
//
//	subscribe     orders.*
//	send,request  prices invoices.*
//	enter         workers
//	members       *
//	read,write    flags
type Scope struct {
	kinds []string
	names []string // patterns of policy.Match
}

// ParseScope parses one scope. It rejects constructs that would only cause a warning in a policy.
func ParseScope(line string) (Scope, error) {
	fields := strings.Fields(line)
	if len(fields) < 2 || strings.ContainsAny(line, "\r\n") {
		return Scope{}, errors.New(`a scope is one line of kinds followed by topics, as in "subscribe orders.*" or "members *"`)
	}
	s := Scope{kinds: starKinds}
	if fields[0] != all {
		s.kinds = slices.Compact(slices.Sorted(strings.SplitSeq(fields[0], ",")))
	}
	for _, kind := range s.kinds {
		if !slices.Contains(kinds, kind) { // do not quote the kind, which may be a misplaced secret token
			return Scope{}, errors.New("the scope has an unknown kind" + suggest.Hint(kind, kinds, "the kinds are "+strings.Join(kinds, ", ")))
		}
	}
	words := fields[1:]
	for i, word := range words {
		if err := s.checkName(word); err != nil {
			return Scope{}, err
		}
		// Reject a kind among the topics: in "subscribe orders members *" the star would allow every subscription.
		if i < len(words)-1 && s.looksLikeKind(word) {
			return Scope{}, fmt.Errorf("%.80q appears among the topics; separate kinds with commas, start another scope, or write a topic of that name last", word)
		}
		s.names = append(s.names, strings.TrimPrefix(word, "@"))
	}
	return s, nil
}

// looksLikeKind reports whether a word among the names is probably a misplaced kind. "read" and "write" count only in a
// scope for maps, because existing token files may use them as topics.
func (s Scope) looksLikeKind(word string) bool {
	if isMapKind(word) {
		return slices.ContainsFunc(s.kinds, isMapKind)
	}
	return slices.Contains(kinds, word)
}

func isMapKind(word string) bool { return slices.Contains(mapKinds, word) }

func (s Scope) checkName(word string) error {
	switch {
	case slices.Contains(s.kinds, kindMembers) && word != all:
		return errors.New(`use "members *", because the member list is not filtered`)
	case protocol.IsGroup(word) && !slices.Equal(s.kinds, []string{kindEnter}):
		return fmt.Errorf("%.80q is a group, but only the kind enter accepts groups; the other kinds accept topics", word)
	case word == "@" || policy.IsOddTopic(word):
		return fmt.Errorf("%.80q would match only itself; %s", word, policy.Spelling)
	}
	return nil
}

// allows reports whether s permits kind on name. If name is a pattern, its stars are matched only by stars in the
// scope, so a match means that the scope covers all of name's topics.
func (s Scope) allows(kind, name string) bool {
	hasKind := slices.Contains(s.kinds, kind) || kind == kindWatch && slices.Contains(s.kinds, kindListen)
	return hasKind && slices.ContainsFunc(s.names, func(pattern string) bool { return policy.Match(pattern, name) })
}

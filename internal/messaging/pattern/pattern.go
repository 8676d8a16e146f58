// Package pattern implements the topic patterns of routes and subscriptions.
//
// Dots separate tokens. A trailing * matches the rest of a topic. Any other * must be a whole token, and matches
// exactly one token. No two patterns match the same set of topics.
package pattern

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
)

// ErrReserved is exported as ErrReservedTopic by all packages that take a topic.
var ErrReserved = errors.New("topics that begin with '$' are reserved")

func Check(p string) error {
	for i := range len(p) - 1 {
		if p[i] == '*' && (p[i+1] != '.' || i > 0 && p[i-1] != '.') {
			return errors.New(`* must be at the end, or stand for one whole token as in "orders.*.new"`)
		}
	}
	return nil
}

// CheckNoWildcard returns an error if topic, to which a message is to be published, has a wildcard of any system.
func CheckNoWildcard(topic string) error {
	if strings.ContainsAny(topic, "*>#+") && strings.Contains(Translate(topic), "*") {
		return errors.New("wildcards are for subscribers; publish to a single topic")
	}
	return nil
}

func Match(p, topic string) bool {
	for {
		literal, rest, star := strings.Cut(p, "*")
		if !star {
			return p == topic
		}
		after, ok := strings.CutPrefix(topic, literal)
		if !ok || rest == "" {
			return ok
		}
		dot := strings.IndexByte(after, '.')
		if dot < 0 {
			return false
		}
		p, topic = rest, after[dot:]
	}
}

// Compare orders two patterns that match the same topic, most specific first. At their first difference, literal text
// beats a *, and a single-token * beats a trailing one.
func Compare(a, b string) int {
	for {
		headA, restA, starA := strings.Cut(a, "*")
		headB, restB, starB := strings.Cut(b, "*")
		switch {
		case len(headA) != len(headB):
			return cmp.Compare(len(headB), len(headA))
		case !starA || !starB:
			return cmp.Compare(len(a), len(b))
		}
		a, b = restA, restB
	}
}

// Translate converts the NATS, MQTT and AMQP wildcards in p to the closest valid pattern. It returns p if p has none.
func Translate(p string) string {
	out := []byte(p)
	boundary := func(i int) bool { return i < 0 || i == len(p) || p[i] == '.' || p[i] == '/' }
	for i, c := range out {
		if c != '>' && c != '#' && c != '+' || !boundary(i-1) || !boundary(i+1) {
			continue
		}
		if out[i] = '*'; c != '+' || Check(string(out)) != nil {
			return string(out[:i+1])
		}
	}
	return string(out)
}

// Widening returns a clause for an error message that describes what Translate(p) matches in addition to p. It
// returns "" if the two are equivalent.
func Widening(p string) string {
	ours := Translate(p)
	head, final := strings.CutSuffix(ours, "*")
	if !final || len(ours) == len(p) && p[len(p)-1] != '+' {
		return ""
	}
	text := fmt.Sprintf(", but that matches more: every topic that begins with %q", head)
	if head == "" {
		text = ", but that matches every topic"
	}
	if dotted := strings.ReplaceAll(p, "/", "."); dotted != p && Widening(dotted) == "" {
		text += fmt.Sprintf("; to match a single level, use topics with dots, as in %q", Translate(dotted))
	}
	return text
}

// Index finds values by the topics that their patterns match. The zero value is empty.
type Index[V comparable] struct {
	byHead map[string][]item[V] // keyed by the text before the first *
	heads  [256]uint32          // number of patterns, indexed by the length of their byHead key
}

type item[V any] struct {
	pattern string
	value   V
}

// Add adds v under the valid pattern p, which has at most 255 bytes.
func (x *Index[V]) Add(p string, v V) {
	if x.byHead == nil {
		x.byHead = make(map[string][]item[V])
	}
	head, _, _ := strings.Cut(p, "*")
	x.byHead[head] = append(x.byHead[head], item[V]{p, v})
	x.heads[len(head)]++
}

func (x *Index[V]) Remove(p string, v V) {
	head, _, _ := strings.Cut(p, "*")
	x.byHead[head] = slices.DeleteFunc(x.byHead[head], func(it item[V]) bool { return it == item[V]{p, v} })
	if x.heads[len(head)]--; len(x.byHead[head]) == 0 {
		delete(x.byHead, head)
	}
}

func (x *Index[V]) Matching(topic string) iter.Seq[V] {
	return func(yield func(V) bool) {
		for n := range min(len(topic)+1, len(x.heads)) {
			if x.heads[n] == 0 {
				continue
			}
			for _, it := range x.byHead[topic[:n]] {
				if Match(it.pattern, topic) && !yield(it.value) {
					return
				}
			}
		}
	}
}

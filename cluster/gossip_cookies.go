package cluster

import (
	"iter"
	"maps"
	"net/netip"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
)

// cookieSize is the length of a cookie, whose characters have five random bits each.
const cookieSize = 16

// cookies implements mlnet.Cookies, which explains their purpose. A packet starts with the receiver's cookie or, if the
// sender does not know the receiver, with the sender's.
type cookies struct{ *core }

func newCookies(c *core) mlnet.Cookies {
	if !c.settings.isUnauthenticated() {
		return nil
	}
	return cookies{c}
}

func (c cookies) For(key string, addr netip.AddrPort) string {
	r := c.roster.Record(key)
	if r == nil {
		r = c.newestAt(addr)
	}
	if r != nil {
		return r.Cookie
	}
	return c.settings.cookie
}

// From also accepts the empty cookie of a member that is not private. Anyone could forge that member's packets, but
// anyone could also join through it.
func (c cookies) From(addr netip.AddrPort) iter.Seq[string] {
	return func(yield func(string) bool) {
		own := c.settings.cookie
		if own != "" && !yield(own) {
			return
		}
		if sender := c.newestAt(addr); sender.Alive() && !yield(sender.Cookie) {
			return
		}
		yield(own)
	}
}

func (c cookies) HasOpenMember() bool {
	c.roster.RLock()
	defer c.roster.RUnlock()
	for r := range c.table.All() {
		if r.Alive() && r.Cookie == "" {
			return true
		}
	}
	return false
}

// newestAt returns the newest instance at a loopback address, or nil.
func (c cookies) newestAt(addr netip.AddrPort) (newest *roster.Record) {
	if !addr.Addr().IsLoopback() {
		return nil
	}
	c.roster.RLock()
	defer c.roster.RUnlock()
	for r := range c.table.All() {
		if r.Addr == addr && (newest == nil || r.Supersedes(newest)) {
			newest = r
		}
	}
	return newest
}

// withCookie returns a copy of the user's tags for the node's metadata.
func (s *settings) withCookie(tags map[string]string) (map[string]string, error) {
	if _, isTaken := tags[roster.CookieTag]; isTaken {
		return nil, &codec.NameError{What: "tag key", Value: roster.CookieTag, Reason: "is reserved", Allowed: "any other key"}
	}
	all := maps.Collect(maps.All(tags))
	if s.cookie != "" {
		all[roster.CookieTag] = s.cookie
	}
	return all, nil
}

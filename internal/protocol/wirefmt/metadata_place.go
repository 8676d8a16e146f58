package wirefmt

import (
	"net/netip"

	"github.com/parley-mesh/parley/codec"
)

const (
	homeTag   = "parley/home"
	homeValue = "leaves"
	atTag     = "parley/at"
)

func parseAt(value string) (netip.Addr, bool) {
	ip, err := netip.ParseAddr(value)
	return ip, err == nil && ip.Zone() == "" && ip.Unmap().String() == value
}

func (m *Metadata) putLocation(tags map[string]string) error {
	conflict := func(key string) error {
		return &codec.NameError{What: "tag", Value: key + "=" + tags[key], Reason: "uses a key that Parley reserves", Allowed: "any other key"}
	}
	if value, taken := tags[homeTag]; value == homeValue || taken && m.Home {
		return conflict(homeTag)
	}
	value, taken := tags[atTag]
	if _, isAddr := parseAt(value); isAddr || taken && m.At.IsValid() {
		return conflict(atTag)
	}
	if m.Home {
		tags[homeTag] = homeValue
	}
	if m.At.IsValid() {
		tags[atTag] = m.At.Unmap().WithZone("").String()
	}
	return nil
}

func (m *Metadata) takeLocation() {
	if m.Tags[homeTag] == homeValue {
		m.Home = true
		delete(m.Tags, homeTag)
	}
	if at, ok := parseAt(m.Tags[atTag]); ok {
		m.At = at
		delete(m.Tags, atTag)
	}
	if len(m.Tags) == 0 {
		m.Tags = nil
	}
}

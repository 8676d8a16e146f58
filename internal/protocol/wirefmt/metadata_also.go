package wirefmt

import (
	"net/netip"
	"strings"

	"github.com/parley-mesh/parley/codec"
)

const alsoTag = "parley/also"

// maxAlso limits Metadata.Also, since peers dial each address.
const maxAlso = 2

func parseAlso(value string) (ips []netip.Addr) {
	for text := range strings.SplitSeq(value, ",") {
		ip, ok := parseAt(text)
		if !ok || len(ips) == maxAlso {
			return nil
		}
		ips = append(ips, ip)
	}
	return ips
}

func (m *Metadata) putAlso(tags map[string]string) error {
	value, taken := tags[alsoTag]
	if parseAlso(value) != nil {
		return &codec.NameError{What: "tag", Value: alsoTag + "=" + value, Reason: "uses a key that Parley reserves", Allowed: "any other key"}
	}
	var texts []string
	for _, ip := range m.Also {
		if ip.IsValid() && len(texts) < maxAlso {
			texts = append(texts, ip.Unmap().WithZone("").String())
		}
	}
	if len(texts) > 0 && !taken {
		tags[alsoTag] = strings.Join(texts, ",")
	}
	return nil
}

func (m *Metadata) takeAlso() {
	m.Also = parseAlso(m.Tags[alsoTag])
	if m.Also != nil {
		delete(m.Tags, alsoTag)
	}
}

package roster

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

func servicesOf(revision uint64, services ...wirefmt.Service) Services {
	set, _ := Services{}.With(revision, services...)
	return set
}

// filterOf returns a filter in which the names of these tests do not collide.
func filterOf(names ...string) wirefmt.ServiceFilter {
	md := wirefmt.Metadata{Name: "a", Instance: 1}
	md.SetStates(names, 512)
	return md.States
}

// someHosts allows the endpoints that have "near" in their path.
var someHosts = &Hosts{Networks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}, Domains: []string{"Example.com."}}

var anyEndpoint = rapid.SampledFrom([]string{
	"", "", ":80", "http://10.0.0.1/own", "http://10.0.0.2/moved", "http://192.0.2.7/near", "http://example.COM/near",
	"http://a.example.com./near", "http://badexample.com/far", "http://198.51.100.1/far",
})

// instance describes a node that started at 10.0.0.1, and may have moved to 10.0.0.2.
type instance struct {
	hasMoved, isSigned, isBehind bool
	hosts                        *Hosts
	inMetadata, fetched          map[string]string
	inFilter                     []string
}

var serviceNames = []string{"one", "two", "three"}

var anyNode = rapid.Custom(func(t *rapid.T) instance {
	endpoints := func(label string) map[string]string {
		services := make(map[string]string)
		for _, name := range serviceNames {
			services[name] = anyEndpoint.Draw(t, label)
		}
		maps.DeleteFunc(services, func(_, endpoint string) bool { return endpoint == "" })
		return services
	}
	return instance{
		hasMoved: rapid.Bool().Draw(t, "hasMoved"), isSigned: rapid.Bool().Draw(t, "isSigned"), isBehind: rapid.Bool().Draw(t, "isBehind"),
		hosts:      rapid.SampledFrom([]*Hosts{nil, someHosts, {Any: true}}).Draw(t, "hosts"),
		inMetadata: endpoints("inMetadata"), fetched: endpoints("fetched"),
		inFilter: rapid.SliceOfN(rapid.SampledFrom(serviceNames), 1, 2).Draw(t, "inFilter"),
	}
})

func (in instance) record(t *rapid.T) *Record {
	addr := netip.MustParseAddrPort("10.0.0.1:7946")
	md := wirefmt.Metadata{Name: "a", Instance: 1, Services: in.inMetadata, Revision: 1, Filter: filterOf(in.inFilter...)}
	if in.hasMoved {
		md.At = netip.MustParseAddr("10.0.0.2")
	}
	if in.isBehind {
		md.Revision++
	}
	var raw []byte
	if in.isSigned {
		var err error
		if raw, err = (&wirefmt.Record{Addr: addr, Stamp: 1, Metadata: []byte("metadata"), Seal: []byte("seal")}).Append(nil); err != nil {
			t.Fatal(err)
		}
	}
	r := New(addr, raw, md, in.hosts)
	r.Fetched = servicesOf(1)
	for name, endpoint := range in.fetched {
		r.Fetched, _ = r.Fetched.With(1, wirefmt.Service{Name: name, Endpoint: endpoint})
	}
	return r
}

// url returns where the instance offers a service, or "".
func (in instance) url(service string) string {
	endpoint := in.inMetadata[service]
	if endpoint == "" && (!in.isBehind || slices.Contains(in.inFilter, service)) {
		endpoint = in.fetched[service]
	}
	switch {
	case endpoint == ":80" && in.isSigned:
		endpoint = "tls+tcp://10.0.0.1:80"
	case endpoint == ":80":
		endpoint = "tcp://10.0.0.1:80"
	case in.hosts != nil && in.hosts.Any:
	case strings.HasSuffix(endpoint, "far"), strings.HasSuffix(endpoint, "near") && in.hosts == nil,
		strings.HasSuffix(endpoint, "moved") && !in.hasMoved:
		return ""
	}
	if in.hasMoved {
		return strings.Replace(endpoint, "10.0.0.1", "10.0.0.2", 1)
	}
	return endpoint
}

func TestServicesAreOfferedOnlyAtAllowedHostsAndWhileTheyMayExist(t *testing.T) {
	property.Check(t, 500, func(t *rapid.T) {
		in := anyNode.Draw(t, "instance")
		r := in.record(t)
		var wantNames []string
		for _, service := range serviceNames {
			want := codec.Endpoint{URL: in.url(service)}
			if want.URL != "" {
				want.Instance, wantNames = 1, append(wantNames, service)
			}
			if got := r.Endpoint(service); got != want {
				t.Fatalf("Endpoint(%s) = %+v, want %+v", service, got, want)
			}
		}
		slices.Sort(wantNames)
		if got := slices.Sorted(r.ServiceNames); !slices.Equal(got, wantNames) {
			t.Fatalf("got the services %q, want %q", got, wantNames)
		}
		for range r.ServiceNames {
			break // an iterator that continues would panic
		}
	})
}

func TestSelectorMatchesWhatTheSignedMetadataMayHave(t *testing.T) {
	full := &Record{
		Name: "full", Tags: map[string]string{"role": "web", "empty": ""}, Services: map[string]string{"one": ":1"},
		Revision: 1, Filter: filterOf("two"), States: filterOf("three")}
	bare := &Record{Name: "bare"}
	for selector, want := range map[wire.Selector][2]bool{
		{Kind: wire.SelectAll}:                    {true, true},
		{Kind: wire.SelectName, Text: "bare"}:     {false, true},
		{Kind: wire.SelectService, Text: "one"}:   {true, false},
		{Kind: wire.SelectService, Text: "two"}:   {true, false},
		{Kind: wire.SelectService, Text: "three"}: {false, false},
		{Kind: wire.SelectTag, Text: "role=web"}:  {true, false},
		{Kind: wire.SelectTag, Text: "role=db"}:   {false, false},
		{Kind: wire.SelectTag, Text: "empty="}:    {true, false},
		{Kind: wire.SelectState, Text: "three"}:   {true, false},
		{Kind: wire.SelectState, Text: "two"}:     {false, false},
	} {
		if got := [2]bool{full.Matches(selector), bare.Matches(selector)}; got != want {
			t.Errorf("%+v against the full and the bare record: got %v, want %v", selector, got, want)
		}
	}
}

package self

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestOwnEndpointsAreOfferedAtTheInitialAddress(t *testing.T) {
	for kind, wildcard := range map[certificate]string{none: ":80", small: "tcp://10.0.0.1:80"} {
		simulate(t, string(kind), func(t *testing.T) {
			f := newFixture(t, kind)
			must(t, f.fit(func(md *wirefmt.Metadata) { md.At = netip.MustParseAddr("10.0.0.99") }))
			for endpoint, want := range map[string]string{
				"tcp://0.0.0.0:80":      wildcard,
				"tcp://[::]:80":         wildcard,
				"tcp://0.0.0.0:80/path": "tcp://10.0.0.1:80/path",
				"0.0.0.0:80":            "10.0.0.1:80",
				"tls+tcp://0.0.0.0:80":  "tls+tcp://10.0.0.1:80",
				"tcp://10.0.0.99:80":    "tcp://10.0.0.1:80",
				"tcp://10.0.0.2:80":     "tcp://10.0.0.2:80",
				"tcp://db.example:80":   "tcp://db.example:80",
				":80":                   ":80",
			} {
				equal(t, endpoint, f.AtOwnAddress(endpoint), want)
			}
		})
	}
}

func (f *fixture) isInMetadata(service string) bool { return f.peersView().Services[service] != "" }

func TestMetadataHasABudgetForServices(t *testing.T) {
	const url = "tcp://10.0.0.1:80"
	// A service costs its name and 5 bytes if it has only a port, and otherwise its name, its URL and 4 bytes.
	overhead := map[string]int{":80": 5, url: len(url) + 4}
	for name, c := range map[string]struct {
		kind             certificate
		prefix, endpoint string
		earlier, budget  int // earlier services cost 48 bytes each
	}{
		"unsigned":          {none, "s", ":80", 3, 192},
		"unsigned URL":      {none, "s", url, 3, 192},
		"unsigned, a slash": {none, "s/", ":80", 1, 96},
		"signed":            {small, "s", ":80", 1, 96},
		"signed, a slash":   {small, "s/", ":80", 0, 32},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, c.kind)
			offer := func(id, cost int) string {
				service := fmt.Sprint(c.prefix, id)
				service += strings.Repeat("x", cost-overhead[c.endpoint]-len(service))
				must(t, f.offer(service, c.endpoint))
				return service
			}
			for i := range c.earlier {
				offer(i, 48)
			}
			remaining := c.budget - 48*c.earlier
			equal(t, "one byte over the budget", f.isInMetadata(offer(8, remaining+1)), false)
			last := offer(9, remaining)
			equal(t, "within the budget", f.isInMetadata(last), true)

			must(t, f.offer(last, ":81"))
			equal(t, "replaced in a full budget", f.peersView().Services[last], ":81")
		})
	}
}

func TestManyServicesLeaveSpaceForTheMessenger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 100
		f := newFixture(t, none)
		name := func(i int) string { return fmt.Sprintf("name-%04d/pub", i) }
		must(t, f.offer("unicast-rep", ":4000"))
		for i := range count {
			must(t, f.offer(name(i), ":20000"))
		}
		must(t, f.offer("unicast-pull", ":4001"))
		md := f.peersView()
		equal(t, "the last service is in the metadata", md.Services["unicast-pull"], ":4001")
		equal(t, "services in the metadata", len(md.Services), 7)
		equal(t, "has a filter that includes a further service", md.Filter != "" && md.Filter.MayHave(name(count-1)), true)
		f.locked(func() { equal(t, "count", f.ServiceCountLocked(), count+2) })

		for i := range count {
			f.retract(name(i))
		}
		equal(t, "remaining services", len(f.peersView().Services), 2)
		equal(t, "revision without further services", f.peersView().Revision, 0)
		must(t, f.offer("web", "http://10.0.0.1:80"))
		equal(t, "continued revision", f.peersView().Revision, 2*md.Revision+1)
	})
}

func TestFurtherServiceStaysOutOfTheMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		for _, step := range []struct {
			endpoint string
			revision uint64
		}{{"http://10.9.8.7:80", 1}, {"http://10.9.8.7:80", 1}, {"tcp://10.9.8.7:80", 2}} {
			must(t, f.offer("web", step.endpoint))
			equal(t, "in the metadata", f.isInMetadata("web"), false)
			equal(t, "revision", f.peersView().Revision, step.revision)
			equal(t, "endpoint at another host", f.Roster.Self().Offer("web"), step.endpoint)
		}
		own := f.Roster.Self()
		f.retract("unknown")
		equal(t, "record after retracting an unknown service", f.Roster.Self(), own)
	})
}

func TestServiceBeyondALimitChangesNothing(t *testing.T) {
	for limit, endpoint := range map[int]string{
		wirefmt.MaxServices:   "http://h:80",
		wirefmt.MaxServiceSet: "http://h:80/" + strings.Repeat("x", 100),
	} {
		simulate(t, fmt.Sprint(limit), func(t *testing.T) {
			f := newFixture(t, none)
			services := make([]wirefmt.Service, min(wirefmt.MaxServices, wirefmt.MaxServiceSet/wirefmt.ServiceSize("name-0000", endpoint)))
			for i := range services {
				services[i] = wirefmt.Service{Name: fmt.Sprintf("name-%04d", i), Endpoint: endpoint}
			}
			f.locked(func() { must(t, f.changeOwnLocked(services...)) })
			own := f.Roster.Self()
			wantLimit(t, f.offer("name-9999", endpoint), limit)
			equal(t, "record", f.Roster.Self(), own)
			must(t, f.offer("name-0000", ":2"))
			equal(t, "revision after a replacement", f.peersView().Revision, own.Revision+1)
		})
	}
}

// A peer with a recent revision gets only the changes. Any other peer gets the whole set.
func TestAnswerHasOnlyChangesSinceRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const count = 20
		f := newFixture(t, none)
		for i := range count {
			must(t, f.offer(fmt.Sprint("web", i), "http://h:80"))
		}
		for i := range 10 {
			must(t, f.offer("web1", fmt.Sprint(":", i+1)))
		}
		f.retract("web2")
		const latest = count + 11
		all := slices.Collect(f.Roster.Self().Fetched.All)
		equal(t, "services", len(all), count-1)
		for since, want := range map[uint64]wirefmt.ServiceAnswer{
			0:          {Services: all},
			count:      {Base: count, Services: []wirefmt.Service{{Name: "web1", Endpoint: ":10"}, {Name: "web2"}}},
			latest:     {Base: latest},
			latest + 1: {Services: all},
		} {
			encoded, err := f.FurtherServicesLocked().Answer(wirefmt.ServiceQuery{Token: 1, Owner: 1, Since: since})
			must(t, err)
			got, err := wirefmt.ParseServiceAnswer(encoded)
			must(t, err)
			if got.Base != want.Base || !slices.Equal(got.Services, want.Services) || got.Total != len(all) || got.Revision != latest {
				t.Errorf("since revision %d: got %+v, want base %d and services %v", since, got, want.Base, want.Services)
			}
		}
	})
}

func TestFiltersShrinkToFitTheSignedRecord(t *testing.T) {
	var names []string
	for i := range 20 {
		names = append(names, fmt.Sprint("name", i))
	}
	for name, c := range map[string]struct {
		add    func(*fixture)
		filter func(wirefmt.Metadata) wirefmt.ServiceFilter
	}{
		"states": {
			func(f *fixture) { must(f.t, f.Update("share", func() error { return f.SetStatesLocked(names) })) },
			func(md wirefmt.Metadata) wirefmt.ServiceFilter { return md.States },
		},
		"services": {
			func(f *fixture) {
				for _, name := range names {
					must(f.t, f.offer(name, "http://h:80"))
				}
			},
			func(md wirefmt.Metadata) wirefmt.ServiceFilter { return md.Filter },
		},
	} {
		simulate(t, name, func(t *testing.T) {
			spacious, tight := newFixture(t, small), newFixture(t, small)
			fitted, _ := tight.fillTags(func() {})
			must(t, tight.setTags(fitted-40))
			c.add(spacious)
			c.add(tight)
			full, shrunk := c.filter(spacious.peersView()), c.filter(tight.peersView())
			if shrunk == "" || len(shrunk) >= len(full) || !shrunk.MayHave(names[0]) {
				t.Errorf("got a filter of %d bytes, want a valid one of fewer than %d", len(shrunk), len(full))
			}
		})
	}
}

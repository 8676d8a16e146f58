package self

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// withoutRevision is the size of the largest signed record that still has space for a revision.
const withoutRevision = 512 - 36

func TestRecordIsSignedOnlyWithACertificate(t *testing.T) {
	for _, kind := range []certificate{none, small, large} {
		simulate(t, string(kind), func(t *testing.T) {
			f := newFixture(t, kind)
			must(t, f.setTags(3))
			equal(t, "tag", f.peersView().Tags["t0"], "xxx")
			equal(t, "address", f.Roster.Self().Addr, ownAddr)
			equal(t, "signed", f.Roster.Self().Signed(), kind != none)
			f.locked(func() { equal(t, "has a signer", f.SignedWithLocked() != nil, kind != none) })
		})
	}
}

func TestStampFollowsTheClockAndAlwaysIncreases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		first := uint64(time.Now().UnixMilli())
		equal(t, "first stamp", f.Roster.Self().Stamp, first)
		must(t, f.setTags(1))
		equal(t, "stamp in the same millisecond", f.Roster.Self().Stamp, first+1)
		time.Sleep(time.Second)
		must(t, f.setTags(2))
		equal(t, "later stamp", f.Roster.Self().Stamp, first+1000)
		equal(t, "alive since", f.Roster.Self().Since, f.began)
	})
}

func TestRenewedCertificateAloneChangesTheRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		f.renew()
		f.wantGossips("0s")
		f.locked(func() { equal(t, "signer", string(f.SignedWithLocked()), string(f.Identity.Certificate().Raw)) })
	})
}

func TestSignedRecordKeepsSpaceForARevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		_, exceeded := f.fillTags(func() {})
		equal(t, "size in the error", exceeded.Size, 513)
		equal(t, "size of the full record", len(f.Roster.Self().Raw), withoutRevision)
		equal(t, "short seals", f.shortSeals.Load(), false)

		must(t, f.offer("mail", ":25"))
		equal(t, "fetched endpoint", f.Roster.Self().Fetched.Get("mail"), ":25")
		equal(t, "revision", f.peersView().Revision, 1)
	})
}

func TestTagsDisplaceServicesFromSignedMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		services := []string{"unicast/rep", "unicast/pull", "mail", "a-service-with-a-rather-long-name"}
		for _, service := range services {
			must(t, f.offer(service, ":1000"))
		}
		equal(t, "has services in the metadata", len(f.peersView().Services) > 0, true)
		fitted, _ := f.fillTags(func() {
			for _, service := range services {
				equal(t, service, f.Roster.Self().Endpoint(service).URL, "tls+tcp://10.0.0.1:1000")
			}
		})
		equal(t, "services in the full metadata", len(f.peersView().Services), 0)
		equal(t, "80 bytes of tags fit", fitted >= 80, true)
		equal(t, "size of the full record", len(f.Roster.Self().Raw), 512)
	})
}

func TestUnsignedMetadataKeepsItsServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, none)
		must(t, f.offer("mail", ":25"))
		f.fillTags(func() {})
		equal(t, "service", f.peersView().Services["mail"], ":25")
		equal(t, "size of the full record", len(f.Roster.Self().Raw), 512)
	})
}

func TestTagsDisplaceAdditionalAddresses(t *testing.T) {
	also := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	for _, kind := range []certificate{none, small} {
		simulate(t, string(kind), func(t *testing.T) {
			f := newFixture(t, kind)
			must(t, f.fit(func(md *wirefmt.Metadata) { md.Also = also }))
			largest := make(map[int]int) // size by number of additional addresses
			f.fillTags(func() {
				r := f.Roster.Self()
				largest[len(r.Also)] = max(largest[len(r.Also)], len(r.Raw))
			})
			equal(t, "largest record with two", largest[2], withoutRevision)
			equal(t, "largest record with one", largest[1], withoutRevision)
			full := f.Roster.Self()
			equal(t, "addresses in the full record", len(full.Addrs()), 1)

			// An address that changes while it does not fit is signed later.
			changed := []netip.Addr{netip.MustParseAddr("192.0.2.2"), also[1]}
			must(t, f.fit(func(md *wirefmt.Metadata) { md.Also = changed }))
			equal(t, "record", f.Roster.Self(), full)
			must(t, f.setTags(0))
			equal(t, "additional addresses", fmt.Sprint(f.peersView().Also), fmt.Sprint(changed))
		})
	}
}

func TestRecordAndFurtherServicesAreAtomic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, small)
		records := 0
		f.Roster.Changes.Subscribe(func(c roster.Change) {
			records++
			f.wantLockHeld()
			further := f.FurtherServicesLocked()
			equal(t, "fetched services", c.Record.Fetched, further.Services)
			equal(t, "count", f.ServiceCountLocked(), len(c.Record.Services)+c.Record.Fetched.Len())
			equal(t, "offers mail", c.Record.Offer("mail") != "", true)
			if further.Len() > 0 {
				equal(t, "revision", c.Record.Revision, further.Revision)
			}
		})
		must(t, f.offer("mail", ":25"))
		must(t, f.offer("web", "http://10.0.0.1:80"))
		must(t, f.offer("mail", "smtp://10.0.0.1:25")) // moves out of the metadata
		f.retract("web")
		equal(t, "stored records", records, 4)
	})
}

func TestFailedChangesAreAtomic(t *testing.T) {
	for name, change := range map[string]func(*fixture) error{
		"invalid tag": func(f *fixture) error {
			return f.FitLocked(func(md *wirefmt.Metadata) {
				md.Services["other"] = ":1"
				md.Tags = map[string]string{"": "no key"}
			})
		},
		"too large to sign": func(f *fixture) error {
			return f.SetLocked(func(md *wirefmt.Metadata) {
				delete(md.Services, "mail")
				md.Tags = map[string]string{"a": strings.Repeat("x", 128), "b": strings.Repeat("x", 128)}
			})
		},
		"further services that cannot be signed": func(f *fixture) error {
			further, err := f.FurtherServicesLocked().Change(wirefmt.Service{Name: "web"})
			must(f.t, err)
			return f.setWithLocked(further, func(md *wirefmt.Metadata) {
				md.Tags = map[string]string{"a": strings.Repeat("x", 128), "b": strings.Repeat("x", 128)}
			})
		},
		"invalid service":  func(f *fixture) error { return f.OfferLocked("", ":1") },
		"invalid endpoint": func(f *fixture) error { return f.OfferLocked("web", "nonsense") },
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t, small)
			must(t, f.offer("mail", ":25"))
			must(t, f.offer("web", "http://10.0.0.1:80"))
			own := f.Roster.Self()
			equal(t, "failed", f.Update("change", func() error { return change(f) }) != nil, true)
			must(t, f.Update("refresh", f.RefreshRecordLocked)) // would sign any remains of the change
			equal(t, "record", f.Roster.Self(), own)
			f.locked(func() { equal(t, "further services", f.FurtherServicesLocked().Services, own.Fetched) })
		})
	}
}

package charter

import (
	"crypto/ed25519"
	"crypto/x509"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// inviteFleet signs one edition with a named invitation for each device, and returns the devices' applications.
func (w *testCluster) inviteFleet(devices int) (applications []*NodeCert) {
	for n := range devices {
		terms := Terms{Name: fmt.Sprintf("device-%05d", n), Until: time.Now().Add(time.Hour), Seeds: []string{"host:7946"}}
		invitation := must(w.editor.Invite(terms))
		applications = append(applications, invitation.Apply(terms.Name, KeyOf(newKey().Public())))
	}
	must(w.editor.Sign())
	return applications
}

// issueAll issues a certificate for each application and returns them in one bundle.
func (w *testCluster) issueAll(applications []*NodeCert) (register Bundle) {
	for _, a := range applications {
		register.NodeCerts = append(register.NodeCerts, must(w.editor.State().Issue(a, w.host, time.Now())).Bytes())
	}
	return register
}

// openStore opens a store in dir for the issuer "host".
func (w *testCluster) openStore(dir string) *Store {
	return NewStore(idleOwner{}, dir, Self{Cluster: "shop", Name: "host", Key: w.host, Anchors: []*x509.Certificate{w.authority.Certificate}})
}

// fleetEdition returns an edition in which all devices have enrolled, and have tags.
func (w *testCluster) fleetEdition(devices int, tags map[string]string) ([]byte, error) {
	for n := range devices {
		g := Grant{
			Name: fmt.Sprintf("device-%05d", n), Tags: tagList(tags), Until: time.Now().Unix(),
			Invitation: randomBytes(ed25519.PublicKeySize), Keys: []Key{randomBytes(ed25519.PublicKeySize)},
		}
		check(w.editor.add(ID(randomBytes(len(ID{}))), g))
	}
	return w.editor.Sign()
}

func TestLargestFleetFitsTheLimits(t *testing.T) {
	testwait.Heavy(t)
	w := newTestCluster(t)
	tags := map[string]string{"role": "sensor", "site": "warehouse-12"}
	b := must(ParseBundle(must(w.fleetEdition(MaxGrants-1, tags))))

	// The register has one certificate from each issuer that has renewed a node.
	const issuers = 3
	signature := make([]byte, ed25519.SignatureSize)
	cert := NodeCert{Name: "device-00000", Tags: tagList(tags), Key: KeyOf(w.host.Public()), admission: signature, signature: signature}
	b.NodeCerts = slices.Repeat([][]byte{cert.Bytes()}, issuers*MaxGrants)
	if _, err := ParseBundle(b.Encode()); err != nil {
		t.Errorf("the charter with its register: %v", err)
	}

	must(w.editor.Invite(Terms{Name: "one-more"}))
	if _, err := w.editor.Sign(); err == nil || !strings.Contains(err.Error(), "more than 20000 invitations") {
		t.Errorf("one more invitation: got %v, want the limit of 20000", err)
	}
}

func TestOversizedCharterIsRefusedWithItsLimit(t *testing.T) {
	tags := make(map[string]string)
	for n := range maxTags {
		tags[fmt.Sprint("tag", n)] = strings.Repeat("x", 60)
	}
	if _, err := newTestCluster(t).fleetEdition(10_000, tags); err == nil || !strings.Contains(err.Error(), "the limit is 12582912; use fewer tags") {
		t.Errorf("got %v, want the size limit with advice", err)
	}
}

// BenchmarkLeafWithNamedFleet measures what a leaf downloads and keeps in memory for a charter with 10,000 device keys.
func BenchmarkLeafWithNamedFleet(b *testing.B) {
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // the first GC does not empty sync.Pool
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	w := newTestCluster(b)
	download := must(w.fleetEdition(10_000, nil))
	before := heap()
	var leaf *State
	for b.Loop() {
		leaf = w.node(must(ParseBundle(download)))
	}
	b.ReportMetric(heap()-before, "heap-bytes")
	b.ReportMetric(float64(len(download)), "download-bytes")
	runtime.KeepAlive([]any{w, leaf, download})
}

// BenchmarkNamedEnrollment measures an issuer's store during the last 200 enrollments of a fleet.
func BenchmarkNamedEnrollment(b *testing.B) {
	const measured = 200
	for _, devices := range []int{1000, 10_000} {
		for _, callers := range []int{1, 32} {
			b.Run(fmt.Sprintf("devices=%d/callers=%d", devices, callers), func(b *testing.B) {
				w := newTestCluster(b)
				applications := w.inviteFleet(devices)
				known := w.editor.State().MissingFrom(nil)
				known.NodeCerts = w.issueAll(applications[measured:]).NodeCerts
				for b.Loop() {
					b.StopTimer()
					store := w.openStore(b.TempDir())
					must(store.Merge(known))
					b.StartTimer()
					var next atomic.Int32
					var wg sync.WaitGroup
					for range callers {
						wg.Go(func() {
							for n := next.Add(1); n <= measured; n = next.Add(1) {
								_, _, err := store.Issue(applications[n-1])
								check(err)
								store.State().Essentials(nil) // an issuer includes these in its response
							}
						})
					}
					wg.Wait()
				}
				b.ReportMetric(b.Elapsed().Seconds()*1000/float64(b.N*measured), "ms/enrollment")
			})
		}
	}
}

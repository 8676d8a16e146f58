package charter

import (
	"crypto/x509"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// inviteFleet signs one edition with a named invitation for each device, and returns the devices' applications.
func (w *town) inviteFleet(devices int) (applications []*NodeCert) {
	for n := range devices {
		terms := Terms{Name: fmt.Sprintf("device-%05d", n), Until: time.Now().Add(time.Hour), Seeds: []string{"host:7946"}}
		invitation := must(w.desk.Invite(terms))
		applications = append(applications, invitation.Apply(terms.Name, KeyOf(newKey().Public())))
	}
	must(w.desk.Sign())
	return applications
}

// issueAll returns the register's entries for the applications.
func (w *town) issueAll(applications []*NodeCert) (register Bundle) {
	for _, a := range applications {
		register.Passes = append(register.Passes, must(w.desk.State().Issue(a, w.host, time.Now())).Bytes())
	}
	return register
}

// openStore opens the store of the town's issuer.
func (w *town) openStore(dir string) *Store {
	return NewStore(idleOwner{}, dir, Self{Cluster: "shop", Name: "host", Key: w.host, Anchors: []*x509.Certificate{w.authority.Certificate}})
}

// BenchmarkNamedEnrollment measures an issuer's store during the last 200 enrollments of a fleet.
func BenchmarkNamedEnrollment(b *testing.B) {
	const measured = 200
	for _, devices := range []int{1000, 10_000} {
		for _, callers := range []int{1, 32} {
			b.Run(fmt.Sprintf("devices=%d/callers=%d", devices, callers), func(b *testing.B) {
				w := newTown(b)
				applications := w.inviteFleet(devices)
				known := w.desk.State().Beyond(nil)
				known.Passes = w.issueAll(applications[measured:]).Passes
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
								store.State().Essentials(nil) // for the answer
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

package roster

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Status has the values of cluster.Status.
type Status string

const (
	Alive  Status = "alive"
	Left   Status = "left"
	Failed Status = "failed"
)

// Key returns memberlist's name for an instance. Node names cannot contain '~'. Each instance is a separate node in
// memberlist, which therefore never has to decide whether a restarted node may reuse its name.
func Key(name string, instance uint64) string { return fmt.Sprintf("%s~%016x", name, instance) }

func NameOf(key string) string {
	name, _, _ := strings.Cut(key, "~")
	return name
}

// CookieTag is the tag in which a node gossips Record.Cookie.
const CookieTag = "parley/cookie"

// Record describes one instance. A record in a Table is immutable, so reading it needs no lock.
//
// These numbers identify and order instances and their data:
//
//	Instance     random; distinguishes the runs of a node
//	Epoch        orders the instances of a name
//	incarnation  maintained by memberlist, and not signed; orders its messages about one instance
//	Stamp        orders the signed records of one instance
//	Revision     orders the sets of services of one instance
type Record struct {
	// The instance itself provides these fields.
	wirefmt.Metadata // with Services expanded to full URLs
	Key              string
	Addr             netip.AddrPort // current address
	FirstAddr        netip.AddrPort // initial address, which memberlist still uses
	Raw              []byte         // as gossiped: the encoded Metadata, or a signed wirefmt.Record that contains it
	Stamp            uint64         // when it was signed, in Unix milliseconds; 0 if unsigned
	Seal             []byte         // a suffix of Raw; nil if unsigned
	Cookie           string         // a secret that is removed from Tags; see mlnet.Cookies

	// This node derives these fields. Inherit carries them over to the instance's next record.
	Status         Status
	Since          time.Time     // time of the last status change
	Undated        bool          // Since is only when this node learned of the failure, which may have happened much earlier
	Fetched        Services      // services that do not fit in the metadata; outdated while Behind is true
	CertificateErr error         // set if the Status is Failed because the certificate is no longer valid
	Forgotten      bool          // see cluster.Node.Forget
	Presumed       bool          // the Status is Failed only because the instance was not found after a restart
	HomeList       wire.HomeList // a leaf's newest list of homes; if this node is a leaf too, only Homes is set
	Gossiped       bool          // memberlist has accepted an alive message of the instance, which includes its protocol versions

	Verified *atomic.Value // the latest successful check of the certificate in Seal; shared with copies of the record

	hosts        *Hosts // allowed service hosts other than Addr; nil allows none
	isAllAllowed bool   // the hosts of all Services are allowed, so a lookup need not parse their URLs
}

// New returns the record of an instance that is alive or leaving. md is the parsed form of raw.
func New(addr netip.AddrPort, raw []byte, md wirefmt.Metadata, hosts *Hosts) *Record {
	r := &Record{Metadata: md, Key: Key(md.Name, md.Instance), Addr: addr, FirstAddr: addr, Raw: raw, Status: Alive, Since: time.Now(), Verified: new(atomic.Value), hosts: hosts}
	if md.At.IsValid() {
		r.Addr = netip.AddrPortFrom(md.At, addr.Port())
	}
	if wirefmt.IsRecord(raw) {
		signed, _ := wirefmt.ParseRecord(raw)
		r.Stamp, r.Seal = signed.Stamp, signed.Seal
	}
	if r.Cookie = md.Tags[CookieTag]; r.Cookie != "" {
		r.Tags = maps.Clone(md.Tags)
		delete(r.Tags, CookieTag)
	}
	if md.Leaving {
		r.Status = Left
	}
	r.Services, r.isAllAllowed = maps.Clone(md.Services), true
	for service, endpoint := range md.Services {
		r.Services[service] = r.url(endpoint)
		r.isAllAllowed = r.isAllAllowed && r.Allows(r.Services[service])
	}
	return r
}

func (r *Record) Alive() bool { return r != nil && r.Status == Alive }

func (r *Record) IsRevoked() bool { return errors.Is(r.CertificateErr, identity.ErrRevoked) }

func (r *Record) KnownSince() time.Time {
	if r.Undated {
		return time.Time{}
	}
	return r.Since
}

// Behind reports whether the instance has changed its services since they were Fetched.
func (r *Record) Behind() bool { return r.Revision > r.Fetched.Revision }

// Signed reports whether the record has a seal, which is a signature together with its certificate.
func (r *Record) Signed() bool { return r.Seal != nil }

func (r *Record) Supersedes(other *Record) bool {
	return r.Epoch > other.Epoch || r.Epoch == other.Epoch && r.Instance > other.Instance
}

// Contradicts reports whether a signed record changes a field that is fixed for an instance's lifetime. known may be
// nil.
func (r *Record) Contradicts(known *Record) bool {
	return r.Signed() && known != nil && (r.FirstAddr != known.FirstAddr || r.Observer != known.Observer)
}

func (r Record) With(status Status) *Record {
	r.Status, r.Since, r.CertificateErr, r.Presumed = status, time.Now(), nil, false
	r.Forgotten, r.Undated = r.Forgotten && status != Alive, false
	return &r
}

func (r Record) WithHomeList(list wire.HomeList) *Record {
	if r.Leaf {
		r.HomeList = list
	}
	return &r
}

// Inherit returns a copy of r with the locally derived fields of the instance's previous record.
func (r Record) Inherit(previous *Record) *Record {
	if r.Status == previous.Status && r.Leaf == previous.Leaf {
		r.Since, r.Undated = previous.Since, previous.Undated
	}
	r.Forgotten = previous.Forgotten && r.Status != Alive
	r.Gossiped = r.Gossiped || previous.Gossiped
	if r.Leaf && previous.Leaf {
		r.HomeList = previous.HomeList
	}
	// Revision 0 means that the node no longer has services outside its metadata.
	if r.Revision != 0 {
		r.Fetched = previous.Fetched
	}
	return &r
}

// Digest returns the record's contribution to Table.Digest. It excludes the seal, which has several valid encodings.
func (r *Record) Digest() uint64 {
	b := append(append(make([]byte, 0, 1024), r.Key...), 0)
	b = append(r.FirstAddr.AppendTo(b), 0)
	sum := sha256.Sum256(append(b, r.Raw[:len(r.Raw)-len(r.Seal)]...))
	return binary.BigEndian.Uint64(sum[:])
}

func (r *Record) Endpoint(service string) codec.Endpoint {
	if offer := r.Offer(service); offer != "" {
		return codec.Endpoint{URL: r.url(offer), Instance: r.Instance}
	}
	return codec.Endpoint{}
}

// Advertised returns the URL or ":PORT" of a service, even if its host is not allowed, or "".
func (r *Record) Advertised(service string) string {
	if r.Services[service] != "" || r.Behind() && !r.Filter.MayHave(service) {
		// r.Fetched is not needed: either the metadata has the service, or r.Filter shows that the service is gone.
		return r.Services[service]
	}
	return r.Fetched.Get(service)
}

// Offer is like Advertised, but returns "" if the host is not allowed.
func (r *Record) Offer(service string) string {
	if endpoint := r.Advertised(service); r.isAllAllowed && r.Services[service] != "" || r.Allows(endpoint) {
		return endpoint
	}
	return ""
}

// ServiceNames yields the services that r offers at allowed hosts: those in the metadata, then the others sorted.
func (r *Record) ServiceNames(yield func(string) bool) {
	for name, endpoint := range r.Services {
		if (r.isAllAllowed || r.Allows(endpoint)) && !yield(name) {
			return
		}
	}
	for s := range r.Fetched.All {
		if r.Services[s.Name] == "" && r.Allows(s.Endpoint) && (!r.Behind() || r.Filter.MayHave(s.Name)) && !yield(s.Name) {
			return
		}
	}
}

// url expands ":PORT" with the instance's current host. An instance that signs its record listens with TLS.
func (r *Record) url(endpoint string) string {
	port, own := strings.CutPrefix(endpoint, ":")
	switch {
	case !own && r.Addr != r.FirstAddr:
		// The instance has moved, but its endpoints still contain the initial address.
		return Rehost(endpoint, r.FirstAddr.Addr(), r.Addr.Addr())
	case !own:
		return endpoint
	case r.Signed():
		return "tls+tcp://" + net.JoinHostPort(r.Addr.Addr().String(), port)
	}
	return "tcp://" + net.JoinHostPort(r.Addr.Addr().String(), port)
}

// NeedsFetch reports whether the instance's services must be fetched to look up service, or any service if it is empty.
func (r *Record) NeedsFetch(service string) bool {
	return r.Behind() && (service == "" || r.Services[service] == "" && r.Filter.MayHave(service))
}

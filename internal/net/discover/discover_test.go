package discover

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestSRV(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	zone := map[string][]string{"two.test.": {"2 0 7002 b.test.", "1 0 7001 a.test."}, "none.test.": {"0 0 0 ."}}
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		reply.Authoritative = true
		for _, text := range zone[q.Question[0].Name] {
			rr, _ := dns.NewRR(q.Question[0].Name + " SRV " + text)
			reply.Answer = append(reply.Answer, rr)
		}
		_ = w.WriteMsg(reply)
	}))
	f := Finder{Resolver: &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", conn.LocalAddr().String())
	}}}
	for name, want := range map[string][]string{"two.test.": {"a.test.:7001", "b.test.:7002"}, "none.test.": nil, "unknown.test.": nil} {
		if got, err := f.Find(t.Context(), Parse(SRV+name)); !slices.Equal(got, want) || (err == nil) != (want != nil) {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
}

// responder returns a Responder without a socket.
func responder(prefix string) *Responder {
	p := netip.MustParsePrefix(prefix)
	return &Responder{link: link{Prefix: p}, records: records("shop", 1, netip.AddrPortFrom(p.Addr(), 7000))}
}

func TestMulticastStaysInItsNetwork(t *testing.T) {
	elsewhere := responder("198.51.100.1/24").link
	for _, r := range []*Responder{responder("192.0.2.1/24"), responder("2001:db8::1/64")} {
		neighbour := r.link.Addr().Next()
		answer := r.answer(question(), neighbour)
		if addr, ok := r.link.parseAnswer(answer, "shop"); !ok || addr != netip.AddrPortFrom(r.link.Addr(), 7000) {
			t.Errorf("got %v, %v; want the responder's address", addr, ok)
		}
		if _, ok := r.link.parseAnswer(answer, "other"); ok {
			t.Error("a node of another cluster was found")
		}
		if _, ok := elsewhere.parseAnswer(answer, "shop"); ok {
			t.Error("an address outside the network was accepted")
		}
		if r.answer(question(), elsewhere.Addr()) != nil || r.answer(answer, neighbour) != nil {
			t.Error("a sender outside the network, or an answer, was answered")
		}
	}
}

// The size limit bounds memory: with compressed names, the parser can allocate nearly 200 times a packet's size.
func TestOversizedQueryIsIgnored(t *testing.T) {
	r := responder("192.0.2.1/24")
	for size, want := range map[int]bool{maxPacket: true, maxPacket + 1: false} {
		packet := make([]byte, size)
		copy(packet, question())
		if answered := r.answer(packet, r.link.Addr()) != nil; answered != want {
			t.Errorf("a query of %d bytes: got answered=%v, want %v", size, answered, want)
		}
	}
}

func FuzzDiscovery(f *testing.F) {
	r := responder("192.0.2.1/24")
	fuzzing.Add(f, question())
	fuzzing.Add(f, r.answer(question(), r.link.Addr()))
	fuzzing.Add(f, []byte("exec:\"a\",\tb:1 # c\r\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if answer := r.answer(b, r.link.Addr()); len(answer) > 512 {
			t.Errorf("got an answer of %d bytes, want at most 512", len(answer))
		}
		r.link.parseAnswer(b, "shop")
		if s := Parse(string(b)); s.Kind != "" && s.Kind+s.Arg != string(b) {
			t.Errorf("%q became %q", b, s)
		}
		for _, addr := range splitOutput(string(b)) {
			if addr == "" || strings.ContainsAny(addr, " \r\n#\"") {
				t.Errorf("got the malformed address %q", addr)
			}
		}
	})
}

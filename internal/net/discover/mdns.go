package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/ipv4"
)

// This file implements one-shot multicast DNS queries (RFC 6762, 5.1) and their answers. It does not use
// hashicorp/mdns, whose queries need a default route and outlive their context, and whose server answers senders
// outside the local network.

const (
	service   = "_parley._udp.local."
	mdnsPort  = 5353
	recordTTL = 10 // seconds; the maximum for a unicast answer
	maxPacket = 9000
	maxFound  = 256

	queries   = 2 // in case one is lost
	queryTime = 250 * time.Millisecond

	// maxDatagram is the size of a read buffer. Windows reports an error for a datagram that does not fit.
	maxDatagram = 1 << 16
)

type link struct {
	netip.Prefix
	iface net.Interface
}

// links returns the link with the address ip, or all IPv4 links if ip is zero.
func links(ip netip.Addr) (all []link, err error) {
	interfaces, err := net.Interfaces()
	for _, iface := range interfaces {
		if iface.Flags&net.FlagUp == 0 || iface.Flags&(net.FlagMulticast|net.FlagLoopback) == 0 {
			continue
		}
		addrs, _ := iface.Addrs() // an interface that has disappeared has no addresses
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && (p.Addr() == ip || !ip.IsValid() && p.Addr().Is4()) {
				all = append(all, link{p, iface})
			}
		}
	}
	if len(all) == 0 {
		return nil, cmp.Or(err, errors.New("the node's address is not on a multicast interface; use another kind of seed"))
	}
	return all, nil
}

func (l link) group() netip.AddrPort {
	if l.Addr().Is4() {
		return netip.AddrPortFrom(netip.MustParseAddr("224.0.0.251"), mdnsPort)
	}
	return netip.AddrPortFrom(netip.MustParseAddr("ff02::fb").WithZone(l.iface.Name), mdnsPort)
}

// Responder answers the queries for a cluster with one node's address.
type Responder struct {
	conn    *net.UDPConn
	link    link
	records []dns.RR // the PTR record is first
}

// Listen returns a Responder for the node at addr, on that address's network. The caller must call Serve.
func Listen(cluster string, instance uint64, addr netip.AddrPort) (*Responder, error) {
	all, err := links(addr.Addr())
	if err != nil {
		return nil, err
	}
	l := all[0]
	conn, err := l.listenToGroup()
	if err != nil {
		return nil, err
	}
	return &Responder{conn, l, records(cluster, instance, addr)}, nil
}

func records(cluster string, instance uint64, addr netip.AddrPort) []dns.RR {
	header := func(name string, kind uint16) dns.RR_Header {
		return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: recordTTL}
	}
	label := fmt.Sprintf("parley-%016x.", instance) // random, so it needs no probing for conflicts
	name, host := label+service, label+"local."
	var address dns.RR = &dns.A{Hdr: header(host, dns.TypeA), A: addr.Addr().AsSlice()}
	if addr.Addr().Is6() {
		address = &dns.AAAA{Hdr: header(host, dns.TypeAAAA), AAAA: addr.Addr().AsSlice()}
	}
	return []dns.RR{
		&dns.PTR{Hdr: header(service, dns.TypePTR), Ptr: name},
		&dns.SRV{Hdr: header(name, dns.TypeSRV), Port: addr.Port(), Target: host},
		&dns.TXT{Hdr: header(name, dns.TypeTXT), Txt: []string{"cluster=" + cluster}},
		address,
	}
}

// Serve answers queries until ctx is done or the socket fails, and then closes the socket.
func (r *Responder) Serve(ctx context.Context) {
	defer r.conn.Close()
	defer context.AfterFunc(ctx, func() { _ = r.conn.Close() })()
	for buf := make([]byte, maxDatagram); ; {
		n, from, err := r.conn.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		if answer := r.answer(buf[:n], from.Addr()); answer != nil {
			_, _ = r.conn.WriteToUDPAddrPort(answer, from) // on failure, the peer repeats its query
		}
	}
}

func (r *Responder) answer(packet []byte, from netip.Addr) []byte {
	var query dns.Msg
	if len(packet) > maxPacket || !r.link.Contains(from.Unmap()) || query.Unpack(packet) != nil || query.Response || query.Opcode != dns.OpcodeQuery {
		return nil
	}
	for _, q := range query.Question {
		if q.Qtype == dns.TypePTR && strings.EqualFold(q.Name, service) {
			answer, _ := (&dns.Msg{
				Id: query.Id, Response: true, Authoritative: true, Compress: true,
				Question: []dns.Question{q}, Answer: r.records[:1], Extra: r.records[1:],
			}).Pack()
			return answer
		}
	}
	return nil
}

func browse(ctx context.Context, from netip.Addr, cluster string) ([]string, error) {
	all, err := links(from)
	if err != nil {
		return nil, err
	}
	found, errs := make([][]string, len(all)), make([]error, len(all))
	var wg sync.WaitGroup
	for i, l := range all {
		wg.Go(func() { found[i], errs[i] = l.browse(ctx, cluster) })
	}
	wg.Wait()
	if found := slices.Concat(found...); len(found) > 0 {
		return found, nil
	}
	if !slices.Contains(errs, nil) {
		return nil, errs[0]
	}
	return nil, errors.New("no node responded; the nodes need the same mdns:// seed, a shared multicast network, and UDP port 5353 open in both directions")
}

func (l link) browse(ctx context.Context, cluster string) (found []string, err error) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: l.Addr().AsSlice()})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if l.Addr().Is4() { // for IPv6 the group's zone selects the interface
		if err := ipv4.NewPacketConn(conn).SetMulticastInterface(&l.iface); err != nil {
			return nil, err
		}
	}
	buf := make([]byte, maxDatagram)
	for range queries {
		if _, err := conn.WriteToUDPAddrPort(question(), l.group()); err != nil {
			return found, err
		}
		_ = conn.SetReadDeadline(time.Now().Add(queryTime))
		for len(found) < maxFound {
			n, err := conn.Read(buf)
			if err != nil {
				break
			}
			if addr, ok := l.parseAnswer(buf[:n], cluster); ok && !slices.Contains(found, addr.String()) {
				found = append(found, addr.String())
			}
		}
	}
	return found, nil
}

func question() []byte {
	packet, _ := (&dns.Msg{Question: []dns.Question{{Name: service, Qtype: dns.TypePTR, Qclass: dns.ClassINET}}}).Pack()
	return packet
}

func (l link) parseAnswer(packet []byte, cluster string) (netip.AddrPort, bool) {
	var (
		answer dns.Msg
		ip     netip.Addr
		port   uint16
		ours   bool
	)
	if len(packet) > maxPacket || answer.Unpack(packet) != nil {
		return netip.AddrPort{}, false
	}
	for _, record := range answer.Extra {
		switch r := record.(type) {
		case *dns.TXT:
			ours = slices.Contains(r.Txt, "cluster="+cluster)
		case *dns.SRV:
			port = r.Port
		case *dns.A:
			ip, _ = netip.AddrFromSlice(r.A.To4())
		case *dns.AAAA:
			ip, _ = netip.AddrFromSlice(r.AAAA)
		}
	}
	return netip.AddrPortFrom(ip, port), ours && port != 0 && l.Contains(ip)
}

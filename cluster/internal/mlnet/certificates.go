package mlnet

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

// protocolCertificates is the ALPN protocol of a stream that fetches certificates. The request is a count followed by
// the fingerprints. The reply has a length and a DER certificate for each, with length 0 for an unknown one. Counts
// and lengths are 2 bytes.
const protocolCertificates = "parley/certificates"

const MaxFingerprints = 4096

func (t *Transport) FetchCertificates(ctx context.Context, addr netip.AddrPort, wanted []pki.Fingerprint) error {
	s, err := t.open(ctx, nil, addr.String(), t.StreamTimeout, protocolCertificates)
	if err != nil {
		return err
	}
	defer s.Close()
	if !isCertificateStream(s.Conn) {
		return errors.New("the peer does not serve certificates")
	}
	request := binary.BigEndian.AppendUint16(nil, uint16(len(wanted)))
	for _, f := range wanted {
		request = append(request, f[:]...)
	}
	if _, err := s.Write(request); err != nil {
		return err
	}
	return readCertificates(s.Conn, t.Identity, len(wanted))
}

func isCertificateStream(conn net.Conn) bool {
	c, ok := conn.(*tls.Conn)
	return ok && c.ConnectionState().NegotiatedProtocol == protocolCertificates
}

// readCertificates continues after an invalid certificate, and returns that error at the end.
func readCertificates(r io.Reader, id *identity.Identity, count int) (invalid error) {
	for range count {
		der, err := readCounted(r, 1, math.MaxUint16)
		if err != nil {
			return err
		}
		if len(der) == 0 {
			continue
		}
		if err := friend.Of(id).Remember(der); err != nil {
			invalid = err
		}
	}
	return invalid
}

func serveCertificates(conn io.ReadWriter, id *identity.Identity) error {
	const size = len(pki.Fingerprint{})
	request, err := readCounted(conn, size, MaxFingerprints)
	if err != nil {
		return err
	}
	w := bufio.NewWriter(conn)
	for f := range slices.Chunk(request, size) {
		der := friend.Of(id).Remembered(pki.Fingerprint(f))
		if _, err := w.Write(wire.Sized(der)); err != nil {
			return err
		}
	}
	return w.Flush()
}

func readCounted(r io.Reader, size, limit int) ([]byte, error) {
	var count uint16
	if err := binary.Read(r, binary.BigEndian, &count); err != nil {
		return nil, err
	}
	if int(count) > limit {
		return nil, fmt.Errorf("too many entries: %d", count)
	}
	b := make([]byte, int(count)*size)
	_, err := io.ReadFull(r, b)
	return b, err
}

package charter

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"math/big"
	"slices"
	"strings"
	"time"
)

// Every node, in every release, must encode a NodeCert to exactly the same bytes, which x509.CreateCertificate does
// not guarantee. This file therefore defines the RFC 5280 structures itself. A golden test pins the result.

const issuerPrefix = "parley issuer "

const admissionScheme = "parley-admission"

var (
	oidEd25519     = asn1.ObjectIdentifier{1, 3, 101, 112}
	oidECKey       = asn1.ObjectIdentifier{1, 2, 840, 10045, 2, 1}
	oidP256        = asn1.ObjectIdentifier{1, 2, 840, 10045, 3, 1, 7}
	oidECDSASHA256 = asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}
	oidCommonName  = asn1.ObjectIdentifier{2, 5, 4, 3}
	oidUnit        = asn1.ObjectIdentifier{2, 5, 4, 11}
	oidAltNames    = asn1.ObjectIdentifier{2, 5, 29, 17}
	oidUsages      = asn1.ObjectIdentifier{2, 5, 29, 37}
	oidServer      = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 1}
	oidClient      = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 3, 2}
)

type certificate struct {
	Signed    asn1.RawValue
	Algorithm []asn1.ObjectIdentifier
	Signature asn1.BitString
}

type signedPart struct {
	Version    int `asn1:"explicit,tag:0"`
	Serial     *big.Int
	Algorithm  []asn1.ObjectIdentifier
	Issuer     pkix.RDNSequence
	Validity   struct{ From, Until time.Time }
	Subject    pkix.RDNSequence
	Key        publicKeyInfo
	Extensions []pkix.Extension `asn1:"explicit,tag:3"`
}

type publicKeyInfo struct {
	Algorithm []asn1.ObjectIdentifier
	Key       asn1.BitString
}

func (p *NodeCert) DER() []byte {
	return marshal(certificate{asn1.RawValue{FullBytes: p.tbsCertificate()}, p.algorithm(), bits(p.signature)})
}

func (p *NodeCert) tbsCertificate() []byte {
	const version3 = 2
	names := []asn1.RawValue{
		uri("parley://" + p.Cluster + "/" + p.Name),
		uri(admissionScheme + ":" + base64.RawURLEncoding.EncodeToString(slices.Concat(p.Grant[:], p.admission))),
	}
	part := signedPart{
		Version:   version3,
		Serial:    new(big.Int).SetBytes(p.serial()),
		Algorithm: p.algorithm(),
		Issuer:    pkix.RDNSequence{attribute(oidCommonName, issuerPrefix+p.issuer.String())},
		Subject:   pkix.RDNSequence{attribute(oidCommonName, p.Name)},
		Key:       publicKeyInfo{[]asn1.ObjectIdentifier{oidEd25519}, bits(p.Key)},
		Extensions: []pkix.Extension{
			{Id: oidUsages, Value: marshal([]asn1.ObjectIdentifier{oidServer, oidClient})},
			{Id: oidAltNames, Value: marshal(names)},
		},
	}
	part.Validity.From = time.Unix(0, 0).UTC()
	part.Validity.Until = p.Until()
	for _, tag := range p.Tags {
		part.Subject = append(part.Subject, attribute(oidUnit, tag))
	}
	if !p.Key.isEd25519() {
		part.Key.Algorithm = []asn1.ObjectIdentifier{oidECKey, oidP256}
	}
	return marshal(part)
}

func (p *NodeCert) algorithm() []asn1.ObjectIdentifier {
	if p.byECDSA {
		return []asn1.ObjectIdentifier{oidECDSASHA256}
	}
	return []asn1.ObjectIdentifier{oidEd25519}
}

func attribute(kind asn1.ObjectIdentifier, text string) pkix.RelativeDistinguishedNameSET {
	return pkix.RelativeDistinguishedNameSET{{Type: kind, Value: asn1.RawValue{Tag: asn1.TagUTF8String, Bytes: []byte(text)}}}
}

func uri(text string) asn1.RawValue {
	const tagURI = 6
	return asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tagURI, Bytes: []byte(text)}
}

func bits(b []byte) asn1.BitString { return asn1.BitString{Bytes: b, BitLength: 8 * len(b)} }

func marshal(value any) []byte {
	der, _ := asn1.Marshal(value) // cannot fail for the types above
	return der
}

// IsNodeCert reports whether cert claims to be a NodeCert, as opposed to a certificate signed directly by a CA.
func IsNodeCert(cert *x509.Certificate) bool {
	return len(cert.URIs) == 2 && cert.URIs[1].Scheme == admissionScheme
}

// NodeCertOf is the inverse of DER. It does not verify any signature, but rejects a certificate that contains
// anything that a NodeCert cannot represent.
func NodeCertOf(cert *x509.Certificate) (*NodeCert, error) {
	if !IsNodeCert(cert) {
		return nil, errMalformed
	}
	p := &NodeCert{
		Cluster:   cert.URIs[0].Host,
		Name:      cert.Subject.CommonName,
		Tags:      cert.Subject.OrganizationalUnit,
		Key:       KeyOf(cert.PublicKey),
		until:     uint32(cert.NotAfter.Unix()),
		byECDSA:   cert.SignatureAlgorithm == x509.ECDSAWithSHA256,
		signature: cert.Signature,
	}
	// Decoding errors can be ignored, because the final comparison detects them.
	_ = p.issuer.UnmarshalText([]byte(strings.TrimPrefix(cert.Issuer.CommonName, issuerPrefix)))
	admission, _ := base64.RawURLEncoding.DecodeString(cert.URIs[1].Opaque)
	p.admission = admission[copy(p.Grant[:], admission):]
	if !p.isWellFormed() || !bytes.Equal(p.DER(), cert.Raw) {
		return nil, errMalformed
	}
	return p, nil
}

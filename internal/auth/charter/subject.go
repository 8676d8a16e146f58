package charter

import (
	"crypto/x509"
	"fmt"
	"net/url"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Scheme is the scheme of the URI that identifies a node in its certificate: parley://CLUSTER/NODE.
const Scheme = "parley"

// Describe returns the cluster, node name and certified tags in a certificate. It does not verify the certificate.
func Describe(cert *x509.Certificate) (cluster, name string, tags map[string]string, err error) {
	cluster, name, err = parseName(cert.URIs)
	if err != nil {
		return "", "", nil, err
	}
	for _, unit := range cert.Subject.OrganizationalUnit {
		key, value, found := strings.Cut(unit, "=")
		if !found || ValidTag(key, value) != nil {
			continue // another PKI may use organizational units for its own purposes
		}
		if tags == nil {
			tags = make(map[string]string)
		}
		if _, twice := tags[key]; twice || len(tags) == maxTags {
			return "", "", nil, fmt.Errorf("it has tag %s twice, or more than %d tags", key, maxTags)
		}
		tags[key] = value
	}
	return cluster, name, tags, nil
}

func ValidTag(key, value string) error {
	if err := valid.TagKey(key); err != nil {
		return err
	}
	if err := valid.Service(value); err != nil {
		return fmt.Errorf("tag %s: a certified value may contain only a-z A-Z 0-9 . _ - /, not %.80q", key, value)
	}
	return nil
}

func parseName(uris []*url.URL) (cluster, node string, err error) {
	var found *url.URL
	for _, uri := range uris {
		if uri.Scheme != Scheme {
			continue
		}
		if found != nil {
			return "", "", fmt.Errorf("it has two names, %.200s and %.200s", found, uri)
		}
		found = uri
	}
	if found == nil {
		return "", "", fmt.Errorf("it has no name of the form %s://CLUSTER/NODE", Scheme)
	}
	cluster, node = found.Host, strings.TrimPrefix(found.Path, "/")
	if codec.ValidName(cluster) != nil || codec.ValidName(node) != nil || found.String() != Scheme+"://"+cluster+"/"+node {
		return "", "", fmt.Errorf("its name %.200q is not of the form %s://CLUSTER/NODE", found, Scheme)
	}
	return cluster, node, nil
}

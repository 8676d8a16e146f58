// Package trust tests invitations, renewal and revocation with complete nodes, in simulated time.
package trust

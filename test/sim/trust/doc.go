// Package trust tests invitations, renewal and revocation with whole nodes, in simulated time.
package trust

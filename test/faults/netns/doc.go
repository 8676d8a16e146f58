// Package netns tests real agents in separate network namespaces, connected by a bridge that can partition them. The
// tests need Linux, root and iproute2, and are skipped otherwise.
package netns

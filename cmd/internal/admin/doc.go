// Package admin has the control socket's calls that need the node's own types, such as the charter. They are separate
// from package api so that the public client does not depend on those types.
package admin

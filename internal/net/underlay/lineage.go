package underlay

// Lineage lists the known instances of one node name. It excludes observers, which can share a name.
type Lineage struct {
	Current uint64   // the instance that currently has the name; 0 if none
	Former  []uint64 // the most recent instances that Current has replaced
	Unknown bool     // the queried instance is not Current, in Former, or a known observer
}

type Lineages interface {
	Lineage(name string, instance uint64) Lineage
}

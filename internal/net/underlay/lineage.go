package underlay

// Lineage is what a node knows about the instances that have had a name. Observers share names, and are not among them.
type Lineage struct {
	Current uint64   // the instance that the name stands for; 0: none
	Former  []uint64 // the latest that it has replaced
	Unknown bool     // the instance that was asked about is none of these, and no known observer
}

// Lineages is a Router that knows which instances of a name were replaced.
type Lineages interface {
	Lineage(name string, instance uint64) Lineage
}

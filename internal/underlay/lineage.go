package underlay

// Lineage is what a node knows about the instances that have had a name. Observers share names, and are not among them.
type Lineage struct {
	Current uint64   // the instance that the name stands for; 0: none
	Former  []uint64 // the latest that it has replaced
	Unknown bool     // the instance that was asked about is none of these, and no known observer
}

// LineageOf returns the lineage of a name. It is zero unless router is that of a cluster.
func LineageOf(router Router, name string, instance uint64) Lineage {
	if r, ok := router.(interface {
		Lineage(name string, instance uint64) Lineage
	}); ok {
		return r.Lineage(name, instance)
	}
	return Lineage{}
}

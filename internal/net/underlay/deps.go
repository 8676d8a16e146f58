package underlay

func PathsOf(router Router) Paths {
	paths, _ := router.(Paths)
	return paths
}

// InspectorOf panics unless router is a cluster's router.
func InspectorOf(router Router) Inspector { return router.(Inspector) }

// LineagesOf returns router as Lineages. For a router that is not a cluster's, every lineage is empty.
func LineagesOf(router Router) Lineages {
	if lineages, ok := router.(Lineages); ok {
		return lineages
	}
	return noLineages{}
}

type noLineages struct{}

func (noLineages) Lineage(string, uint64) Lineage { return Lineage{} }

func MachineOf(network Network) Machine {
	machine, _ := network.(Machine)
	return machine
}

// HostOf returns network as a Host, or nil. Only simulated networks implement Host.
func HostOf(network Network) Host {
	host, _ := network.(Host)
	return host
}

package underlay

func MachineOf(network Network) Machine {
	machine, _ := network.(Machine)
	return machine
}

// HostOf returns network as a Host, or nil. Only simulated networks implement Host.
func HostOf(network Network) Host {
	host, _ := network.(Host)
	return host
}
